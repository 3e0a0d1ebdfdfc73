"""The methods ``Status``, ``Alarm`` and ``MoveLeader`` of the etcd service ``etcdserverpb.Maintenance``."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final

from grpclib.exceptions import GRPCError

from orbit_net._base.aio.threads import run_to_completion
from orbit_net._operations.etcd.errors import BAD_TRANSFEREE, NO_LEADER
from orbit_net._operations.etcd.guard import GuardedService
from orbit_net._operations.etcd.member_list import number_of
from orbit_net._transports.raft.storage.contract import directory_of
from orbit_net.errors import NotLeader, ProposalDropped
from orbit_net.model import NodeId
from orbit_net.proto.etcdserverpb import (
    AlarmRequestAlarmAction,
    AlarmResponse,
    MoveLeaderResponse,
    StatusResponse,
)
from orbit_net.proto.etcdserverpb.services import MaintenanceBase, MaintenanceStub
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from orbit_net._operations.etcd.guard import CallGuard
    from orbit_net._operations.etcd.leader_route import LeaderRoute
    from orbit_net._operations.etcd.member_list import MemberList
    from orbit_net._transports.raft.node import RaftNode
    from orbit_net.proto.etcdserverpb import (
        AlarmRequest,
        MoveLeaderRequest,
        StatusRequest,
    )


_TRANSFER_ATTEMPTS: Final = 5
"""Attempts at a leadership transfer, each lasting up to an election timeout."""
_VERSION: Final = "3.4.0"
"""The etcd version to report. Clients reject servers that are too old."""


class LeadershipService(GuardedService, MaintenanceBase):
    """Serves a member's status, and transfers leadership unless ``check_mover`` raises for the current call."""

    def __init__(
        self, guard: CallGuard, raft: RaftNode, route: LeaderRoute, members: MemberList, check_mover: Callable[[], None]
    ) -> None:
        super().__init__(guard)
        self._raft = raft
        self._route = route
        self._members = members
        self._check_mover = check_mover

    async def status(self, request: StatusRequest) -> StatusResponse:
        """Return this member's Raft state."""
        size = max(await self._size(), 1)  # etcdctl divides by it
        status = self._raft.status()
        return StatusResponse(
            header=self._route.header(),
            version=_VERSION,
            leader=0 if status.leader is None else number_of(NodeId.parse(status.leader)),
            db_size=size,
            db_size_in_use=size,
            raft_index=status.commit,
            raft_term=status.term,
            raft_applied_index=status.applied,
            errors=[NO_LEADER[1]] if status.leader is None else [],
            is_learner=str(self._raft.node_id) in status.membership.learners,
        )

    async def _size(self) -> int:
        """Return the bytes of this member's data."""
        folder = directory_of(self._raft.storage)
        return 0 if folder is None else await run_to_completion(_size_of, folder)

    async def alarm(self, request: AlarmRequest) -> AlarmResponse:
        """Report no alarm: a member whose disk is full stops."""
        if request.action == AlarmRequestAlarmAction.ACTIVATE:
            raise GRPCError(Status.UNIMPLEMENTED, "alarms cannot be activated by request")
        return AlarmResponse(header=self._route.header())

    async def move_leader(self, request: MoveLeaderRequest) -> MoveLeaderResponse:
        """Transfer leadership to another member."""
        self._check_mover()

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
            return MoveLeaderResponse(header=self._route.header())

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


def _size_of(folder: Path) -> int:
    total = 0
    for path in folder.glob("*"):
        with suppress(OSError):  # a compaction has deleted it
            total += path.stat().st_size
    return total
