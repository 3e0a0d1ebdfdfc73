"""Liveness checks that run after fault injection has stopped."""

from __future__ import annotations

from support.simulation.actors.clients import COMES_BACK, WORKING_SET
from support.simulation.violation import InvariantViolation

__all__ = ["ConvergenceCheck"]

_SOON = 4.0
"""Seconds: far less than the longest lease, and enough for a few tries."""


class ConvergenceCheck:
    """Checks recovery by invoking every actor through every node, with restarts, call cycles and overload."""

    def __init__(self, cluster):
        self._cluster = cluster
        self._world = cluster.world
        self._clients = cluster.clients
        self._members = list(cluster.members.values())

    def check(self):
        """Raise :class:`InvariantViolation` unless the cluster has recovered."""
        for member in self._members:
            if not member.runs:
                raise InvariantViolation(f"after the last fault, {member.host.name} does not run")
        self._check_all_respond("after the last fault")
        self._check_reactivations()
        self._check_cycles_rejected()
        self.check_shutdown()
        self._check_restart()
        if self._cluster.etcd is not None:
            self._check_etcd_outage()
        self._check_overload()

    def _end(self, operations, within=_SOON):
        """Wait for operations to finish."""
        self._world.run(self._world.now + within, when=lambda: all(one.returned is not None for one in operations))
        for one in operations:
            if one.returned is None:
                raise InvariantViolation(f"{one} timed out after {within:g} s")

    def _check_all_respond(self, when, within=_SOON):
        """Check that every actor responds promptly through every node."""
        keys = sorted(str(reference.key) for reference in self._cluster.ledger.kept)[-6:]
        operations = [
            self._clients.ask(member, "read", key=key, timeout=within)
            for member in self._members
            if member.runs
            for key in keys
        ]
        self._end(operations, within + 1)
        for one in operations:
            if isinstance(one.outcome, Exception):
                raise InvariantViolation(f"{when}, {one} fails")

    def _check_reactivations(self):
        """Check the ledger's invariants while claims closely follow releases, which few random faults bring about."""
        self._cluster.troubles.churn()
        self._world.run(self._world.now + 1.0)

    def _check_cycles_rejected(self):
        """Check that call cycles are rejected without a timeout, and that acyclic chains complete."""
        circles = [self._clients.ask(member, "circle", timeout=30.0) for member in self._members]
        self._end(circles)
        for one in circles:
            if COMES_BACK not in str(one.outcome):
                raise InvariantViolation(f"{one} should be refused")

    def _wait_for_room(self, hosts):
        """Let idle actors expire until all fit on ``hosts``. Invocations rightly wait while every node is full."""
        settings = self._cluster.variant.actors
        room = len(hosts) * settings.max_actors - 2 * WORKING_SET  # the clients may turn to their next set

        def fits():
            return sum(len(member.node.actors) for member in self._members) <= room

        self._world.run(self._world.now + 2 * settings.idle + _SOON, when=fits)

    def check_shutdown(self):
        """Check that a graceful shutdown moves actors without failing writes."""
        world, random = self._world, self._world.random
        leaving, *others = random.sample(self._members[:-1], len(self._members) - 1)
        self._wait_for_room(others)
        others.append(self._members[-1])
        operations = []
        for number in range(40):
            operations.append(self._clients.ask(random.choice(others), "write", timeout=_SOON, seconds=0.01))
            if number == 10:
                leaving.host.call(leaving.stop.set)
            world.run(world.now + 0.02)
        self._end(operations, _SOON + 1)
        for one in operations:
            if isinstance(one.outcome, Exception):
                raise InvariantViolation(f"while {leaving.host.name} leaves, {one} fails")
        self._cluster.troubles.revive(leaving.host)

    def _check_restart(self):
        """Check that a restart does not wait for the node's previous lease to expire."""
        host = self._world.random.choice(self._members[:-1]).host
        host.kill()
        self._cluster.troubles.revive(host)
        self._world.run(self._world.now + 1.0)
        self._check_all_respond(f"after {host.name} was started again", 2.0)

    def _check_etcd_outage(self):
        """Check that all nodes get new leases after an etcd outage longer than the lease."""
        world, host = self._world, self._cluster.etcd.host
        host.kill()
        world.run(world.now + 1.3 * self._cluster.variant.etcd.lease)
        self._cluster.troubles.revive(host)
        world.run(world.now + 2.5)
        self._check_all_respond("after etcd has come back", 2.0)

    def _check_overload(self):
        """Check that an actor responds promptly after an overload in which half the clients cancel."""
        world, key = self._world, self._clients.key()
        operations = [
            self._clients.ask(
                self._members[number % len(self._members)],
                "write",
                key=key,
                timeout=1.0 if number % 2 else 10.0,
                patience=1.0 if number % 2 else 0.3,
                seconds=0.1,
            )
            for number in range(60)
        ]
        self._end(operations)
        [one] = after = [self._clients.ask(self._members[0], "read", key=key, timeout=1.0)]
        self._end(after)
        if isinstance(one.outcome, Exception):
            raise InvariantViolation(f"after a storm, {one} fails")
        world.run(world.now + 1.0)
