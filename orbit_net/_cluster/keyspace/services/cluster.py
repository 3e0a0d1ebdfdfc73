"""``etcdserverpb.Cluster``: who the members are."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final
from urllib.parse import urlsplit

from grpclib.exceptions import GRPCError

from orbit_net._cluster.keyspace.core.errors import BAD_URLS, MEMBER_NOT_FOUND, NOT_LEARNER
from orbit_net._cluster.keyspace.member_list import number_of
from orbit_net._cluster.keyspace.services.guard import Guarded
from orbit_net.errors import ConfigurationError, OrbitError, ProposalDropped
from orbit_net.model import NodeId
from orbit_net.proto.etcdserverpb import (
    MemberAddResponse,
    MemberListRequest,
    MemberListResponse,
    MemberPromoteResponse,
    MemberRemoveResponse,
    MemberUpdateResponse,
)
from orbit_net.proto.etcdserverpb.services import ClusterBase, ClusterStub
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit_net._cluster.keyspace.core.keyspace import Keyspace
    from orbit_net._cluster.keyspace.forwarding import LeaderRoute
    from orbit_net._cluster.keyspace.member_list import MemberList
    from orbit_net._cluster.keyspace.services.guard import Guard
    from orbit_net.proto.etcdserverpb import (
        Member,
        MemberAddRequest,
        MemberPromoteRequest,
        MemberRemoveRequest,
        MemberUpdateRequest,
        ResponseHeader,
    )
    from orbit_net.raft import RaftConsensus


_PATIENCE: Final = 60.0
"""Seconds that a new member may take to catch up, before it gets its vote."""
_ASKED: Final = 5.0
"""Seconds in which a new member has to say who it is."""


class ClusterService(Guarded, ClusterBase):
    """Tells the members, and changes them.

    A node that is added runs already, without members, and is asked for its name: etcd knows its nodes by their URLs,
    and we by their names.
    """

    def __init__(
        self, guard: Guard, consensus: RaftConsensus, keyspace: Keyspace, route: LeaderRoute, members: MemberList
    ) -> None:
        super().__init__(guard)
        self._consensus = consensus
        self._keyspace = keyspace
        self._route = route
        self._members = members
        self.removal_objection: Callable[[NodeId], str | None] = lambda node: None
        """Returns why a member must not be removed, if it must not."""

    async def member_list(self, request: MemberListRequest) -> MemberListResponse:
        """List the members."""
        if not request.linearizable:
            return self._list()
        return await self._route.read(
            self._list, lambda channel, options: ClusterStub(channel).member_list(request, **options)
        )

    def _list(self) -> MemberListResponse:
        return MemberListResponse(header=self._header(), members=self._members.describe())

    def _header(self) -> ResponseHeader:
        return self._members.header(self._keyspace.revision)

    async def member_add(self, request: MemberAddRequest) -> MemberAddResponse:
        """Add the node that answers at an address, and give it a vote once it has caught up."""
        address = _address(request.peer_ur_ls)

        async def here() -> MemberAddResponse:
            newcomer = await self._ask_who(address)
            node = NodeId.parse(newcomer.name)
            await _changed(self._consensus.add_node(node, address, learner=request.is_learner, timeout=_PATIENCE))
            members = self._members.describe()
            [member] = [member for member in members if member.id == number_of(node)]
            return MemberAddResponse(header=self._header(), member=member, members=members)

        return await self._route.lead(
            here, lambda channel, options: ClusterStub(channel).member_add(request, **options), timeout=_PATIENCE
        )

    async def _ask_who(self, address: str) -> Member:
        try:
            answer = await ClusterStub(self._route.channel(address)).member_list(MemberListRequest(), timeout=_ASKED)
        except OrbitError as error:
            text = f"etcdserver: the new member has to run, and nothing answers at {address}: {error}"
            raise GRPCError(Status.FAILED_PRECONDITION, text) from error
        assert answer.header is not None
        for member in answer.members:
            if member.id == answer.header.member_id:
                return member
        raise GRPCError(Status.FAILED_PRECONDITION, f"etcdserver: {address} does not say who it is")

    async def member_remove(self, request: MemberRemoveRequest) -> MemberRemoveResponse:
        """Take a member out."""

        async def here() -> MemberRemoveResponse:
            node = self._find(request.id)
            if (objection := self.removal_objection(node)) is not None:
                raise GRPCError(Status.FAILED_PRECONDITION, f"etcdserver: {objection}")
            await _changed(self._consensus.remove_node(node))
            return MemberRemoveResponse(header=self._header(), members=self._members.describe())

        return await self._route.lead(
            here, lambda channel, options: ClusterStub(channel).member_remove(request, **options)
        )

    async def member_update(self, request: MemberUpdateRequest) -> MemberUpdateResponse:
        """Have the others reach a member elsewhere."""
        address = _address(request.peer_ur_ls)

        async def here() -> MemberUpdateResponse:
            await _changed(self._consensus.move_node(self._find(request.id), address))
            return MemberUpdateResponse(header=self._header(), members=self._members.describe())

        return await self._route.lead(
            here, lambda channel, options: ClusterStub(channel).member_update(request, **options)
        )

    async def member_promote(self, request: MemberPromoteRequest) -> MemberPromoteResponse:
        """Give a learner its vote."""

        async def here() -> MemberPromoteResponse:
            node = self._find(request.id)
            membership = self._consensus.status().membership
            if str(node) not in membership.learners:
                raise GRPCError(*NOT_LEARNER)
            address = dict(membership.addresses).get(str(node), "")
            await _changed(self._consensus.add_node(node, address, timeout=_PATIENCE))
            return MemberPromoteResponse(header=self._header(), members=self._members.describe())

        return await self._route.lead(
            here, lambda channel, options: ClusterStub(channel).member_promote(request, **options), timeout=_PATIENCE
        )

    def _find(self, number: int) -> NodeId:
        node = self._members.find(number)
        if node is None:
            raise GRPCError(*MEMBER_NOT_FOUND)
        return node


async def _changed(change: Awaitable[int]) -> None:
    """Await a change of the members; one that is refused is not tried again."""
    try:
        await change
    except ProposalDropped as error:
        raise GRPCError(Status.FAILED_PRECONDITION, f"etcdserver: {error}") from error
    except ConfigurationError as error:
        raise GRPCError(*BAD_URLS) from error


def _address(urls: list[str]) -> str:
    """Return the target that the URLs of a member stand for; we have one for each."""
    if len(urls) != 1:
        raise GRPCError(*BAD_URLS)
    try:
        url = urlsplit(urls[0])
        if url.scheme in ("http", "https") and url.hostname and url.port and url.path in ("", "/"):
            return url.netloc
    except ValueError:
        pass
    raise GRPCError(*BAD_URLS)
