"""Takes an embedded node's part of a backup.

A transaction on hosted and replicated actors commits in the group while its hosts are in doubt. So a linearizable
snapshot of the group, taken while no host is in doubt or can vote, has exactly the commits that the hosts have.
"""

from __future__ import annotations

from dataclasses import dataclass
from itertools import chain
from typing import TYPE_CHECKING, Final

from grpclib.exceptions import GRPCError

from orbit_net._base.aio.threads import run_to_completion
from orbit_net._operations.backup.parts import encode_states, snapshot_parts
from orbit_net._operations.backup.steps import BackupSteps
from orbit_net._transports.transactions.participating.participants import host_of
from orbit_net._transports.transactions.placement.custody import export_states
from orbit_net.errors import ClusterError, OrbitError
from orbit_net.proto.orbit.node import EmbeddedSection, SnapshotHead, StatePart
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Iterable

    from orbit_net._node.folder import DataFolder
    from orbit_net._node.group import GroupMember
    from orbit_net._node.lone_group import LoneGroup
    from orbit_net._node.replication import Replication
    from orbit_net._node.topology import Topology
    from orbit_net._node.transactions import TransactionPart
    from orbit_net.proto.orbit.node import BackupRequest
    from orbit_net.server import ServerStream

_GROUP_TIMEOUT: Final = 5.0
"""Seconds for the group's response: more than an election, and well below the limit of the pause."""


@dataclass(frozen=True, slots=True)
class NodeBackup:
    """The parts of a node that have state. Each is None if the node lacks it."""

    topology: Topology
    folder: DataFolder | None
    transactions: TransactionPart | None
    replication: Replication | None
    group: GroupMember | None
    lone_group: LoneGroup | None

    async def take(self, stream: ServerStream[BackupRequest, StatePart]) -> None:
        """Serve one call of ``HomesService.Backup``."""
        steps = BackupSteps(stream)
        try:
            request = await steps.begin()
            await self._check_complete()
            pause = steps.unpaused()
            if self.topology.hosts and self.transactions is not None:
                pause = steps.paused(self.transactions.agreement.pause, self.transactions.node)
            async with pause:
                hosted = await self._hosted_parts()
                replicated = await self._group_parts() if request.raft else ()
        except OrbitError as error:
            raise GRPCError(Status.FAILED_PRECONDITION, f"{self.topology.own.key} cannot be saved: {error}") from error
        await steps.send(chain(hosted, replicated))

    async def _check_complete(self) -> None:
        """Raise unless the node is known to have the states that its arguments give it."""
        if self.transactions is not None:
            await self.transactions.agreement.try_to_agree()
            if not self.transactions.agreement.verified:
                raise ClusterError("it has a new folder, and waits for its peers to confirm that. Start all of them")
        if self.replication is not None and self.replication.placement.moving:
            raise ClusterError("it is still moving states into the Raft group")

    async def _hosted_parts(self) -> Iterable[StatePart]:
        section = EmbeddedSection(node=str(self.topology.own), peers=sorted(map(str, self.topology.addresses)))
        if self.folder is None or self.transactions is None:
            return [StatePart(embedded=section)]
        host = host_of(self.transactions.node.participants)
        section.stored_types = sorted(host.types)
        section.pinned_types = sorted(self.transactions.agreement.pinned_types)
        stored = await export_states(host)
        return chain([StatePart(embedded=section)], (StatePart(records=chunk) for chunk in encode_states(stored)))

    async def _group_parts(self) -> Iterable[StatePart]:
        member = self.group or await self._lone_member()
        if member is None:
            return ()
        await member.system.read_index(_GROUP_TIMEOUT)
        status = member.raft.status()
        head = SnapshotHead(term=member.raft.get_current_term(), voters=sorted(status.membership.voters))
        head.index, pieces = await member.node.take_snapshot()
        return snapshot_parts(head, pieces)

    async def _lone_member(self) -> GroupMember | None:
        """Return the member that has the idempotency keys of a node without peers, if that has ever used one."""
        if self.lone_group is None or self.folder is None or not await run_to_completion(self.folder.raft.exists):
            return None
        await self.lone_group.wait_usable(_GROUP_TIMEOUT)
        return self.lone_group.member
