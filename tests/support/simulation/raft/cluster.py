"""A cluster of Raft in a world of bad luck."""

from __future__ import annotations

from pathlib import Path
from random import Random

from orbit_net.errors import StorageError
from orbit_net.model import NodeId
from orbit_net.raft import DurableStorage, Membership
from support.simulation.broken import Broken
from support.simulation.faults import Faults
from support.simulation.raft.clients import Clients
from support.simulation.raft.faults import Troubles
from support.simulation.raft.ledger import Ledger
from support.simulation.raft.member import Member
from support.simulation.raft.variant import Variant
from support.simulation.world import World

__all__ = ["Cluster"]

_CALM = 30.0
"""Seconds after the last fault in which everything has to be well again."""
_QUIET = 10.0
"""Seconds without clients in which what was lost last has to be made good: nothing new comes that would tell of it."""
_BUSY = 2_000
"""Turns of event loops in a calm second: with more, messages breed messages."""


class Cluster:
    """The nodes, their clients and their faults; a context manager, as its world is."""

    def __init__(self, seed, variant=None):
        self.world = world = World(seed, watch=self._look)
        self.variant = variant = variant or Variant.of(world.random)
        world.network.conditions = variant.network
        founders = [NodeId(name) for name in "abcdefg"[: variant.nodes]]
        self.addresses = {str(node): node.key for node in founders}
        self.ledger = Ledger(Membership.of(self.addresses))
        self.members = {}
        self._highest = 0
        for node in [*founders, *(NodeId(name) for name in "xyz"[: variant.spares])]:
            self.members[node.key] = self.member(world.host(node.key), founders if node in founders else [])
            self.members[node.key].boot()
        self.clients = Clients(self, 0.15)
        self.faults = Faults(world, variant.trouble, self.boot)
        troubles = Troubles(self)
        self.faults.kinds = [getattr(troubles, kind, None) or getattr(self.faults, kind) for kind in variant.kinds]

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.world.__exit__()

    def run(self, turns):
        """Let things happen for so many turns of event loops, then let them calm down; raises :class:`Broken`."""
        world = self.world
        world.run(turns=turns)
        self.faults.end()
        until = world.now + _CALM
        world.run(until, turns=_CALM * _BUSY)
        if world.now < until:
            raise Broken(f"{_CALM * _BUSY:g} turns were not enough for {_CALM:g} calm seconds")
        self.clients.end()
        world.run(world.now + _QUIET)
        core = self.variant.config.core
        # Without either, a node that was removed while it was cut off deposes every leader (thesis §4.2.3).
        self.clients.check(self._calm_hosts() if core.pre_vote or core.check_quorum else [])

    def member(self, host, founders):
        """Return what is to run on a host."""
        return Member(self, host, founders)

    # --- what members ask ------------------------------------------------------------------------

    def boot(self, host):
        """Start the node of a host."""
        self.members[host.name].boot()

    def storage(self, host):
        """Return the storage for the next life of a node."""
        return DurableStorage(
            Path("/raft"),
            files=host.disk,
            random=Random(self.world.random.random()),
            replace_damaged=self.members[host.name].witness.lost,
        )

    def leader(self):
        """Return a member that takes itself for the leader, or None."""
        leaders = [member for member in self.members.values() if member.leads]
        return self.world.random.choice(leaders) if leaders else None

    def ended(self, member, error):
        """A node has left its block. Only a disk that fails may make it do so."""
        disk = member.host.disk
        if error is not None and not (isinstance(error, StorageError) and disk.failures):
            self.world.broke(error)
        # What a failed sync has left in the system's memory looks as if it were on the disk: the machine starts anew.
        disk.errors, disk.failures = 0.0, 0
        self.faults.crash(member.host)

    # --- checks ----------------------------------------------------------------------------------

    def _look(self, host):
        self.members[host.name].look()
        if self.ledger.highest == self._highest:
            return
        self._highest, term = self.ledger.highest, self.ledger.committed[-1]
        members = self.members.values()
        # Who has lost its disk may have had it.
        holders = [member for member in members if member.witness.lost or member.witness.holds(self._highest, term)]
        self.ledger.durable({member.name for member in holders})
        for member in members:
            if member.leads:
                member.observer.look_for_committed()

    def _calm_hosts(self):
        """After the last fault one of the members leads, and all have the same; return their hosts.

        Others may still wait: nobody tells a node that was removed while it was cut off.
        """
        leaders = [member for member in self.members.values() if member.leads]
        if len(leaders) != 1:
            raise Broken(f"after {_CALM:g} calm seconds these lead: {leaders}")
        core = leaders[0].core
        membership = core.log.membership
        if membership.joint or leaders[0].name not in membership.voters:
            raise Broken(f"after {_CALM:g} calm seconds {core!r} leads {membership}")
        members = [member for member in self.members.values() if member.name in membership.members]
        for member in members:
            if member.core.log.commit != core.log.commit:
                raise Broken(f"after {_QUIET:g} quiet seconds {member.core!r} has not what {core!r} has")
        return [member.host for member in members]
