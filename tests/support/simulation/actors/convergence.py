"""What has to be well once the faults are over."""

from __future__ import annotations

from support.simulation.actors.clients import COMES_BACK
from support.simulation.broken import Broken

__all__ = ["Calm"]

_SOON = 4.0
"""Seconds: far less than the longest lease, and enough for a few tries."""


class Calm:
    """Asks every actor by every node, while nodes leave and come back; goes round in circles; overloads somebody."""

    def __init__(self, cluster):
        self._cluster = cluster
        self._world = cluster.world
        self._clients = cluster.clients
        self._members = list(cluster.members.values())

    def check(self):
        """Raises :class:`Broken` unless everything is well."""
        for member in self._members:
            if not member.runs:
                raise Broken(f"after the last fault, {member.host.name} does not run")
        self._everybody_answers("after the last fault")
        self._circles_are_refused()
        self._a_node_leaves()
        self._a_node_is_started_again()
        if self._cluster.etcd is not None:
            self._etcd_is_away()
        self._a_storm_passes()

    def _end(self, operations, within=_SOON):
        """Wait for the ends of operations."""
        self._world.run(self._world.now + within, when=lambda: all(one.returned is not None for one in operations))
        for one in operations:
            if one.returned is None:
                raise Broken(f"{one} has no answer in {within:g} s")

    def _everybody_answers(self, when, within=_SOON):
        """Every actor answers soon, whoever asks."""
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
                raise Broken(f"{when}, {one} fails")

    def _circles_are_refused(self):
        """At once, and not when somebody's time is up; what is no circle comes to its end."""
        circles = [self._clients.ask(member, "circle", timeout=30.0) for member in self._members]
        self._end(circles)
        for one in circles:
            if COMES_BACK not in str(one.outcome):
                raise Broken(f"{one} should be refused")

    def _a_node_leaves(self):
        """Its actors move, and nobody who writes notices."""
        world, random = self._world, self._world.random
        leaving, *others = random.sample(self._members[:-1], len(self._members) - 1)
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
                raise Broken(f"while {leaving.host.name} leaves, {one} fails")
        self._cluster.troubles.revive(leaving.host)

    def _a_node_is_started_again(self):
        """Nobody waits for the lease of its life before."""
        host = self._world.random.choice(self._members[:-1]).host
        host.kill()
        self._cluster.troubles.revive(host)
        self._world.run(self._world.now + 1.0)
        self._everybody_answers(f"after {host.name} was started again", 2.0)

    def _etcd_is_away(self):
        """For longer than the lease: when it is back, so is everybody, under leases of now."""
        world, host = self._world, self._cluster.etcd.host
        host.kill()
        world.run(world.now + 1.3 * self._cluster.variant.etcd.lease)
        self._cluster.troubles.revive(host)
        world.run(world.now + 2.5)
        self._everybody_answers("after etcd has come back", 2.0)

    def _a_storm_passes(self):
        """More than an actor can do, by clients of whom half go away: then it answers at once."""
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
            raise Broken(f"after a storm, {one} fails")
        world.run(world.now + 1.0)
