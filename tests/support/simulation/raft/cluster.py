"""A simulated Raft cluster with clients and fault injection."""

from __future__ import annotations

from pathlib import Path
from random import Random

from orbit_net.errors import StateMachineFailed, StorageError
from orbit_net.model import NodeId
from orbit_net.raft import DurableStorage, Membership
from support.simulation.faults import Faults
from support.simulation.raft.calling_member import CallingMember
from support.simulation.raft.clients import Clients
from support.simulation.raft.faults import RaftFaults
from support.simulation.raft.ledger import Ledger
from support.simulation.raft.member import Member
from support.simulation.raft.registers import LocalFault
from support.simulation.raft.variant import HANGS, SNAPSHOTS, Variant
from support.simulation.violation import InvariantViolation
from support.simulation.world import World

__all__ = ["Cluster"]

_CALM = 30.0
"""Seconds after the last fault in which everything has to be well again."""
_QUIET = 10.0
"""Idle seconds in which replicas must catch up without new writes to reveal a lost message."""
_FIRST_FORWARDING_SEED = 26
"""From here on, the nodes of every second seed forward. Lower seeds must find the bugs of nodes that do not."""
_FIRST_SLOW_SNAPSHOT_SEED = 26
"""From here on, snapshots take time in every third seed and in ``SNAPSHOTS``. The deliberate bugs have lower seeds."""
_FIRST_KEPT_STATE_SEED = 26
"""From here on, the state machines of half of the seeds outlive their nodes."""
_FIRST_DISK_FAULT_SEED = 100
"""From here on, two seeds in five add failed syncs and hung disks, and one in fifteen has only hung disks."""
_LOCAL_FAULTS = 0.05
"""The probability that a replica fails at a write, in a variant with ``local_faults``."""
_RECENT = 3
_BUSY = 2_000
"""Turns of event loops in a calm second: with more, messages breed messages."""


class Cluster:
    """A context manager for the nodes, clients and fault injector of one run."""

    fault_kinds = RaftFaults

    def __init__(self, seed, variant=None):
        self.world = world = World(seed, watch=self._look)
        if variant is None:
            variant = Variant.of(world.random)
            targets_snapshots = variant is SNAPSHOTS
            if seed >= _FIRST_FORWARDING_SEED and seed % 2 == 0:
                variant = variant.forwarding()
            if seed >= _FIRST_SLOW_SNAPSHOT_SEED and (seed % 3 == 0 or targets_snapshots):
                variant = variant.with_slow_snapshots()
            if seed >= _FIRST_KEPT_STATE_SEED and seed % 4 < 2:
                variant = variant.with_kept_state()
            if seed >= _FIRST_DISK_FAULT_SEED and seed % 5 < 2:
                variant = variant.with_disk_faults()
            elif seed >= _FIRST_DISK_FAULT_SEED and seed % 15 == 2:
                variant = HANGS.forwarding() if variant.config.forward else HANGS
        self.variant = variant
        world.network.conditions = variant.network
        founders = [NodeId(name) for name in "abcdefg"[: variant.nodes]]
        self.addresses = {str(node): node.key for node in founders}
        self.ledger = Ledger(Membership.of(self.addresses))
        self.members = {}
        self._highest = 0
        self.stopped_replicas = 0
        self._failing = None  # the member that has had a local fault, until it has stopped
        self._may_fail = True
        for node in [*founders, *(NodeId(name) for name in "xyz"[: variant.spares])]:
            self.members[node.key] = self.member(world.host(node.key), founders if node in founders else [])
            self.members[node.key].boot()
        self.clients = Clients(self, 0.15)
        self.faults = Faults(world, variant.trouble, self.boot)
        troubles = self._troubles = self.fault_kinds(self)
        self.faults.kinds = [getattr(troubles, kind, None) or getattr(self.faults, kind) for kind in variant.kinds]

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.world.__exit__()

    def run(self, turns):
        """Inject faults for a number of loop iterations, then check convergence. Raises :class:`InvariantViolation`."""
        world = self.world
        self.run_with_faults(turns)
        self.faults.end()
        self._may_fail = False
        until = world.now + _CALM
        world.run(until, turns=_CALM * _BUSY)
        if world.now < until:
            raise InvariantViolation(f"livelock: over {_CALM * _BUSY:g} iterations in {_CALM:g} s without faults")
        self.clients.end()
        world.run(world.now + _QUIET)
        core = self.variant.config.core
        # Without either, a node that was removed while it was cut off deposes every leader (thesis §4.2.3).
        self.clients.check(self._converged_hosts() if core.pre_vote or core.check_quorum else [])

    def run_with_faults(self, turns):
        self.world.run(turns=turns)

    def member(self, host, founders):
        return (CallingMember if self.variant.calls else Member)(self, host, founders)

    # --- what members ask ------------------------------------------------------------------------

    def boot(self, host):
        """Start the node of a host."""
        self.members[host.name].boot()

    def storage(self, host):
        """Return the storage for a node's next incarnation."""
        return DurableStorage(
            Path("/raft"),
            files=host.disk,
            random=Random(self.world.random.random()),
            replace_damaged=self.members[host.name].witness.lost,
        )

    def leader(self):
        """Return a member in the leader role, or None."""
        leaders = [member for member in self.members.values() if member.leads]
        return self.world.random.choice(leaders) if leaders else None

    def fails_alone(self, machine, index):
        """Return whether ``machine`` fails at ``index``: sometimes, if another voter can report a success there."""
        [member] = [member for member in self.members.values() if member.machine is machine]
        others = [other for other in self.members.values() if other is not member and other.core is not None]
        starts = [other.consensus._node.driver.outcomes.history.known_from for other in others]
        has_witnesses = len(others) == len(self.members) - 1 and all(start and start <= index for start in starts)
        is_recent = index > self.ledger.highest - _RECENT  # a snapshot may have replaced an older entry
        if not (self._may_fail and self._failing is None and has_witnesses and is_recent):
            return False
        if self.world.random.random() < _LOCAL_FAULTS:
            self._failing = member
        return self._failing is member

    def ended(self, member, error):
        """Handle a node's exit. Only a disk fault or a local fault of ``apply`` may make it fail."""
        disk = member.host.disk
        if member is self._failing and isinstance(error, StateMachineFailed) and type(error.__cause__) is LocalFault:
            self._failing = None
            self.stopped_replicas += 1
        elif error is not None and not (isinstance(error, StorageError) and disk.failures):
            self.world.broke(error)
        disk.errors, disk.failures = 0.0, 0
        self._troubles.restart(member.host)

    # --- checks ----------------------------------------------------------------------------------

    def _look(self, host):
        self.members[host.name].look()
        if self.ledger.highest == self._highest:
            return
        self._highest, term = self.ledger.highest, self.ledger.committed[-1]
        members = self.members.values()
        # A node that lost its disk may have stored it.
        holders = [member for member in members if member.witness.lost or member.witness.holds(self._highest, term)]
        self.ledger.durable({member.name for member in holders})
        for member in members:
            if member.leads:
                member.observer.check_leader_completeness()

    def _converged_hosts(self):
        """Check that the members have converged under one leader, and return their hosts.

        Other hosts may have pending requests: a node removed during a partition is never notified.
        """
        leaders = [member for member in self.members.values() if member.leads]
        if len(leaders) != 1:
            raise InvariantViolation(f"leaders after {_CALM:g} s without faults: {leaders}")
        core = leaders[0].core
        membership = core.log.membership
        if membership.joint or leaders[0].name not in membership.voters:
            raise InvariantViolation(f"after {_CALM:g} s without faults, {core!r} is the leader of {membership}")
        members = [member for member in self.members.values() if member.name in membership.members]
        for member in members:
            if member.core.log.commit != core.log.commit:
                raise InvariantViolation(f"after {_QUIET:g} idle seconds, {member.core!r} differs from {core!r}")
        return [member.host for member in members]
