"""The etcd service ``etcdserverpb.Maintenance``: status, snapshots, alarms and leadership transfer."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from anyio.lowlevel import checkpoint
from grpclib.exceptions import GRPCError

from orbit_net._actors.keyspace.backup import with_checksum
from orbit_net._actors.keyspace.core.errors import BAD_TRANSFEREE, NO_LEADER
from orbit_net._actors.keyspace.member_list import number_of
from orbit_net._actors.keyspace.services.guard import Guarded
from orbit_net.errors import NotLeader, ProposalDropped
from orbit_net.model import NodeId
from orbit_net.proto.etcdserverpb import (
    AlarmMember,
    AlarmRequestAlarmAction,
    AlarmResponse,
    AlarmType,
    DefragmentResponse,
    MoveLeaderResponse,
    SnapshotResponse,
    StatusResponse,
)
from orbit_net.proto.etcdserverpb.services import MaintenanceBase, MaintenanceStub
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from orbit_net._actors.keyspace.core.keyspace import Keyspace
    from orbit_net._actors.keyspace.forwarding import LeaderRoute
    from orbit_net._actors.keyspace.member_list import MemberList
    from orbit_net._actors.keyspace.services.guard import Guard
    from orbit_net._transports.raft.node import RaftNode
    from orbit_net.proto.etcdserverpb import (
        AlarmRequest,
        DefragmentRequest,
        MoveLeaderRequest,
        ResponseHeader,
        SnapshotRequest,
        StatusRequest,
    )


_TRANSFER_ATTEMPTS: Final = 5
"""Attempts at a leadership transfer, each lasting up to an election timeout."""
_VERSION: Final = "3.4.0"
"""The etcd version to report. Clients reject servers that are too old."""


class MaintenanceService(Guarded, MaintenanceBase):
    """Serves a member's status, snapshot and alarms, and transfers leadership."""

    def __init__(
        self,
        guard: Guard,
        raft: RaftNode,
        keyspace: Keyspace,
        route: LeaderRoute,
        members: MemberList,
        *,
        max_size: int,
    ) -> None:
        super().__init__(guard)
        self._raft = raft
        self._keyspace = keyspace
        self._route = route
        self._members = members
        self._max_size = max_size

    def _header(self) -> ResponseHeader:
        return self._members.header(self._keyspace.revision)

    async def status(self, request: StatusRequest) -> StatusResponse:
        """Return this member's Raft state and store size."""
        status, size = self._raft.status(), self._keyspace.versions.size
        return StatusResponse(
            header=self._header(),
            version=_VERSION,
            db_size=size,
            db_size_in_use=size,
            leader=0 if status.leader is None else number_of(NodeId.parse(status.leader)),
            raft_index=status.commit,
            raft_term=status.term,
            raft_applied_index=status.applied,
            errors=[NO_LEADER[1]] if status.leader is None else [],
            is_learner=str(self._raft.node_id) in status.membership.learners,
        )

    async def move_leader(self, request: MoveLeaderRequest) -> MoveLeaderResponse:
        """Transfer leadership to another member."""
        if self._guard.protection is not None:  # Raft accepts no proposal during a transfer
            self._guard.protection.check_operator("move the leader")

        async def here() -> MoveLeaderResponse:
            target = self._members.find(request.target_id)
            if target is None:
                raise GRPCError(*BAD_TRANSFEREE)
            if target != self._raft.node_id:
                await self._transfer(target)
                # This node steps down when the election starts. Like etcd, respond only once the target has won it.
                leader = await self._raft.wait_leader()
                if leader != target:
                    raise NotLeader(str(leader))  # the request is repeated there
            return MoveLeaderResponse(header=self._header())

        return await self._route.lead(
            here, lambda channel, options: MaintenanceStub(channel).move_leader(request, **options)
        )

    async def _transfer(self, target: NodeId) -> None:
        """Transfer leadership, with retries, since one election timeout may be too short on a busy machine."""
        reason = None
        for _ in range(_TRANSFER_ATTEMPTS):
            try:
                await self._raft.transfer_leadership(target)
            except ProposalDropped as error:
                reason = error
            else:
                return
        raise GRPCError(*BAD_TRANSFEREE) from reason

    async def snapshot(self, request: SnapshotRequest) -> AsyncIterator[SnapshotResponse]:
        """Stream a snapshot of this member's state, for :func:`~orbit_net.keyspace.read_backup`."""
        self._guard.check(b"", b"\0")
        header = self._header()
        for piece in with_checksum(self._keyspace.snapshot_pieces()):
            yield SnapshotResponse(header=header, blob=piece)
            await checkpoint()

    async def defragment(self, request: DefragmentRequest) -> DefragmentResponse:
        """Do nothing: there is no database file to defragment."""
        return DefragmentResponse(header=self._header())

    async def alarm(self, request: AlarmRequest) -> AlarmResponse:
        """Report NOSPACE while the quota is exceeded. It clears by itself after deletion and compaction."""
        if request.action == AlarmRequestAlarmAction.ACTIVATE:
            raise GRPCError(Status.UNIMPLEMENTED, "alarms cannot be activated by request")
        alarms = []
        if self._keyspace.versions.size > self._max_size and request.alarm in (AlarmType.NONE, AlarmType.NOSPACE):
            alarms.append(AlarmMember(member_id=self._members.number, alarm=AlarmType.NOSPACE))
        return AlarmResponse(header=self._header(), alarms=alarms)
