"""The etcd service ``etcdserverpb.Maintenance``: status, snapshots, alarms and leadership transfer."""

from __future__ import annotations

from typing import TYPE_CHECKING

from anyio.lowlevel import checkpoint

from orbit_net._operations.etcd.leadership import LeadershipService
from orbit_net._orbit_node.keyspace.backup import with_checksum
from orbit_net.proto.etcdserverpb import (
    AlarmMember,
    AlarmResponse,
    AlarmType,
    DefragmentResponse,
    SnapshotResponse,
)

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from orbit_net._operations.etcd.member_list import MemberList
    from orbit_net._orbit_node.keyspace.core.keyspace import Keyspace
    from orbit_net._orbit_node.keyspace.forwarding import KeyspaceRoute
    from orbit_net._orbit_node.keyspace.services.guard import Guard
    from orbit_net._transports.raft.node import RaftNode
    from orbit_net.proto.etcdserverpb import (
        AlarmRequest,
        DefragmentRequest,
        SnapshotRequest,
    )


class MaintenanceService(LeadershipService):
    """Also serves the snapshot and the alarms of a key space."""

    _guard: Guard

    def __init__(
        self,
        guard: Guard,
        raft: RaftNode,
        keyspace: Keyspace,
        route: KeyspaceRoute,
        members: MemberList,
        *,
        max_size: int,
    ) -> None:
        super().__init__(guard, raft, route, members, self._check_mover)
        self._keyspace = keyspace
        self._max_size = max_size

    def _check_mover(self) -> None:
        if self._guard.protection is not None:  # Raft accepts no proposal during a transfer
            self._guard.protection.check_operator("move the leader")

    async def _size(self) -> int:
        return self._keyspace.versions.size

    async def snapshot(self, request: SnapshotRequest) -> AsyncIterator[SnapshotResponse]:
        """Stream a snapshot of this member's state, for :func:`~orbit_net.keyspace.read_backup`."""
        self._guard.check(b"", b"\0")
        header = self._route.header()
        for piece in with_checksum(self._keyspace.snapshot_pieces()):
            yield SnapshotResponse(header=header, blob=piece)
            await checkpoint()

    async def defragment(self, request: DefragmentRequest) -> DefragmentResponse:
        """Do nothing: there is no database file to defragment."""
        return DefragmentResponse(header=self._route.header())

    async def alarm(self, request: AlarmRequest) -> AlarmResponse:
        """Report NOSPACE while the quota is exceeded. It clears by itself after deletion and compaction."""
        response = await super().alarm(request)
        if self._keyspace.versions.size > self._max_size and request.alarm in (AlarmType.NONE, AlarmType.NOSPACE):
            response.alarms.append(AlarmMember(member_id=self._members.number, alarm=AlarmType.NOSPACE))
        return response
