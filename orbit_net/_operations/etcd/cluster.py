"""The etcd service ``etcdserverpb.Cluster``, which lists and changes the members."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final
from urllib.parse import urlsplit

from grpclib.exceptions import GRPCError

from orbit_net._base.aio.gather import gather
from orbit_net._operations.etcd.errors import BAD_URLS, MEMBER_NOT_FOUND, NOT_LEARNER
from orbit_net._operations.etcd.guard import GuardedService
from orbit_net._operations.etcd.member_list import number_of
from orbit_net._transports.raft.node import LoneFounder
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
from orbit_net.proto.orbit.node import GetReportRequest
from orbit_net.proto.orbit.node.services import OperatorServiceStub
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit_net._operations.etcd.guard import CallGuard
    from orbit_net._operations.etcd.leader_route import LeaderRoute
    from orbit_net._operations.etcd.member_list import MemberList
    from orbit_net._transports.raft.node import RaftNode
    from orbit_net.client import Channel
    from orbit_net.proto.etcdserverpb import (
        Member,
        MemberAddRequest,
        MemberPromoteRequest,
        MemberRemoveRequest,
        MemberUpdateRequest,
    )


_log: Final = logging.getLogger("orbit_net.raft")

_CATCH_UP_TIMEOUT: Final = 60.0
"""Seconds that a new member may take to catch up before its promotion."""
_QUERY_TIMEOUT: Final = 5.0
"""Timeout in seconds for querying a new member's name."""
_START_EMPTY: Final = (
    "if it is the right node, start it with an empty data folder, and an OrbitNode with node.joins = true"
)


class ClusterService(GuardedService, ClusterBase):
    """Lists, adds, removes, updates and promotes members.

    etcd identifies a new member by its URL, but Raft needs its name. So the node must already be running, and is
    queried for it. It has either no members, or the log with which it was removed from this cluster.

    ``check_operator`` raises :class:`GRPCError` unless the current call may change the members. ``removal_objection``
    returns why a member must not be removed, if it must not.
    """

    def __init__(
        self,
        guard: CallGuard,
        raft: RaftNode,
        route: LeaderRoute,
        members: MemberList,
        check_operator: Callable[[], None],
        removal_objection: Callable[[NodeId], str | None] | None = None,
    ) -> None:
        super().__init__(guard)
        self._raft = raft
        self._route = route
        self._members = members
        self._check_operator = check_operator
        self._removal_objection = removal_objection or (lambda node: None)

    async def member_list(self, request: MemberListRequest) -> MemberListResponse:
        """List the members."""
        confirmed = await self._confirm_addresses()

        def read() -> MemberListResponse:
            return MemberListResponse(header=self._route.header(), members=self._members.describe(confirmed))

        if not request.linearizable:
            return read()
        return await self._route.read(
            read, lambda channel, options: ClusterStub(channel).member_list(request, **options)
        )

    async def _describe(self) -> list[Member]:
        return self._members.describe(await self._confirm_addresses())

    async def _confirm_addresses(self) -> set[NodeId]:
        """Return the members that have moved, but still serve clients at their configured addresses."""
        confirmed = set()

        async def confirm(node: NodeId) -> None:
            if await self._route.is_at_configured_address(node):
                confirmed.add(node)

        if moved := self._members.moved():
            await gather(confirm, [(node,) for node in moved])
        return confirmed

    async def member_add(self, request: MemberAddRequest) -> MemberAddResponse:
        """Add the node at the given address, and promote it once it has caught up."""
        self._check_operator()
        address = _address(request.peer_ur_ls)

        async def here() -> MemberAddResponse:
            node = await self._identify(address)
            await _changed(self._raft.add_node(node, address, learner=request.is_learner, timeout=_CATCH_UP_TIMEOUT))
            members = await self._describe()
            member = next((member for member in members if member.id == number_of(node)), None)
            return MemberAddResponse(header=self._route.header(), member=member, members=members)

        return await self._route.lead(
            here,
            lambda channel, options: ClusterStub(channel).member_add(request, **options),
            timeout=_CATCH_UP_TIMEOUT,
        )

    async def _identify(self, address: str) -> NodeId:
        """Return the node at an address. Raises :class:`GRPCError` if it cannot be added."""
        try:
            channel = self._route.reconnect(address)
            answer = await ClusterStub(channel).member_list(MemberListRequest(), timeout=_QUERY_TIMEOUT)
        except OrbitError as error:
            text = f"etcdserver: the new member must be running, but {address} does not respond: {error}"
            raise GRPCError(Status.FAILED_PRECONDITION, text) from error
        header = answer.header
        assert header is not None
        if header.cluster_id and not self._members.is_same_cluster(header):
            text = f"etcdserver: {address} has the Raft log of another cluster: {_START_EMPTY}"
            raise GRPCError(Status.FAILED_PRECONDITION, text)
        for member in answer.members:
            if member.id == header.member_id:
                return NodeId.parse(member.name)
        # A node that was removed does not list itself.
        node = self._members.find_former(header.member_id) or await _reported_name(channel)
        if node is None:
            text = f"etcdserver: {address} did not report its own member name: {_START_EMPTY}"
            raise GRPCError(Status.FAILED_PRECONDITION, text)
        return node

    async def member_remove(self, request: MemberRemoveRequest) -> MemberRemoveResponse:
        """Remove a member."""
        self._check_operator()

        async def here() -> MemberRemoveResponse:
            node = self._find(request.id)
            if (objection := self._removal_objection(node)) is not None:
                raise GRPCError(Status.FAILED_PRECONDITION, f"etcdserver: {objection}")
            await _changed(self._raft.remove_node(node))
            return MemberRemoveResponse(header=self._route.header(), members=await self._describe())

        return await self._route.lead(
            here, lambda channel, options: ClusterStub(channel).member_remove(request, **options)
        )

    async def member_update(self, request: MemberUpdateRequest) -> MemberUpdateResponse:
        """Change a member's address."""
        self._check_operator()
        address = _address(request.peer_ur_ls)

        async def here() -> MemberUpdateResponse:
            await _changed(self._raft.move_node(self._find(request.id), address))
            members = await self._describe()
            _warn_if_shared(address, members)
            return MemberUpdateResponse(header=self._route.header(), members=members)

        return await self._route.lead(
            here, lambda channel, options: ClusterStub(channel).member_update(request, **options)
        )

    async def member_promote(self, request: MemberPromoteRequest) -> MemberPromoteResponse:
        """Promote a learner to a voter."""
        self._check_operator()

        async def here() -> MemberPromoteResponse:
            node = self._find(request.id)
            membership = self._raft.status().membership
            if str(node) not in membership.learners:
                raise GRPCError(*NOT_LEARNER)
            address = dict(membership.addresses).get(str(node), "")
            await _changed(self._raft.add_node(node, address, timeout=_CATCH_UP_TIMEOUT))
            return MemberPromoteResponse(header=self._route.header(), members=await self._describe())

        return await self._route.lead(
            here,
            lambda channel, options: ClusterStub(channel).member_promote(request, **options),
            timeout=_CATCH_UP_TIMEOUT,
        )

    def _find(self, number: int) -> NodeId:
        node = self._members.find(number)
        if node is None:
            raise GRPCError(*MEMBER_NOT_FOUND)
        return node


def _warn_if_shared(address: str, members: list[Member]) -> None:
    """Log that members share an address. It is no error, because it is the first step of swapping two."""
    names = [member.name for member in members if any(url.endswith(f"//{address}") for url in member.peer_ur_ls)]
    if len(names) > 1:
        text = "the members %s have the same address %s: correct it with 'etcdctl member update'"
        _log.warning(text, ", ".join(names), address)


async def _reported_name(channel: Channel) -> NodeId | None:
    """Return the name in a node's report, or None. A bare ``KeyspaceServer`` has no report."""
    try:
        report = await OperatorServiceStub(channel).get_report(GetReportRequest(), timeout=_QUERY_TIMEOUT)
    except OrbitError:
        return None
    return NodeId(report.node_id, report.namespace)


async def _changed(change: Awaitable[int]) -> None:
    """Await a membership change, and map a rejection to an error that is not retried."""
    try:
        await change
    except (ProposalDropped, LoneFounder) as error:
        raise GRPCError(Status.FAILED_PRECONDITION, f"etcdserver: {error}") from error
    except ConfigurationError as error:
        raise GRPCError(*BAD_URLS) from error


def _address(urls: list[str]) -> str:
    """Return the target for a member's peer URLs, of which there must be exactly one."""
    if len(urls) != 1:
        raise GRPCError(*BAD_URLS)
    try:
        url = urlsplit(urls[0])
        if url.scheme in ("http", "https") and url.hostname and url.port and url.path in ("", "/"):
            return url.netloc
    except ValueError:
        pass
    raise GRPCError(*BAD_URLS)
