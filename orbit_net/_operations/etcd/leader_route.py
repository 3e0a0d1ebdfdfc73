"""Runs a request on the Raft leader, whichever member has received it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, Self, TypeVar

import anyio
from grpclib.exceptions import GRPCError

from orbit_net._base.aio.lifecycle import Openable
from orbit_net._operations.etcd.errors import LEADER_CHANGED, NO_LEADER, TIMED_OUT
from orbit_net._operations.etcd.member_list import number_of
from orbit_net._transports.common.directory.call_channels import CallChannels
from orbit_net._transports.common.silence import PeerKind, noticing_silence
from orbit_net.client import CallOptions, ChannelSettings
from orbit_net.errors import (
    ConfigurationError,
    ConnectError,
    DeadlineExceeded,
    LocalProtocolError,
    NotLeader,
    OrbitError,
    OutcomeUnknown,
    ProposalDropped,
    RpcError,
)
from orbit_net.proto.etcdserverpb import StatusRequest
from orbit_net.proto.etcdserverpb.services import MaintenanceStub
from orbit_net.server import current_call
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit_net._base.validation import Timeout
    from orbit_net._operations.etcd.member_list import MemberList
    from orbit_net._rpc.client.channel_factory import ChannelFactory
    from orbit_net._transports.raft.node import RaftNode
    from orbit_net.client import Channel, TransportConfig
    from orbit_net.model import NodeId
    from orbit_net.proto.etcdserverpb import ResponseHeader


Answer = TypeVar("Answer")

SENT_ON: Final = "orbit-sent-on-by"
"""The metadata key that marks a forwarded call and names the forwarder. Such a call is not forwarded again."""

_PAUSE: Final = 0.05
"""Seconds between retries of a request that certainly was not executed."""
_CONFIRM_TIMEOUT: Final = 0.5
"""Seconds for a member to respond at its configured address. Short, because usually that machine is gone."""
_MAX_RESPONSE: Final = 67_108_864
"""Maximum size of a forwarded response from the leader, in bytes."""


def forwarding_settings(raft: RaftNode, transport: TransportConfig) -> ChannelSettings:
    """Return the settings of a node's channels to leaders. With gRPC's backoff they could stay down for minutes."""
    between_nodes, security = transport.channel_settings(), raft.recognition.security
    settings = ChannelSettings(
        max_receive_message=_MAX_RESPONSE, connect_timeout=between_nodes.connect_timeout, backoff=between_nodes.backoff
    )
    settings = noticing_silence(settings, PeerKind.ETCD, transport)
    return settings if security is None else security.introduced(raft.node_id, settings)


class LeaderRoute(Openable):
    """Runs a request on the leader: locally if this node is the leader, and otherwise by forwarding it.

    A request that certainly was not executed is retried until Raft's ``proposal_timeout``. One with an unknown outcome
    fails with UNAVAILABLE, as in etcd. ``revision`` returns the revision for the headers of this node's responses.
    """

    def __init__(
        self, raft: RaftNode, members: MemberList, factory: ChannelFactory, revision: Callable[[], int]
    ) -> None:
        self._raft = raft
        self._members = members
        self._channels = CallChannels(factory)
        self._revision = revision
        self._metadata = {SENT_ON: str(raft.node_id)}
        self._is_open = False
        self._unusable: dict[NodeId, str] = {}
        """The current address of each member that has moved, but serves this node only at its configured one."""

    async def open(self) -> Self:
        """Open the route. Connections are made on demand."""
        await self._channels.open()
        self._is_open = True
        return self

    async def aclose(self) -> None:
        """Close the connections."""
        self._is_open = False
        await self._channels.aclose()

    def channel(self, address: str) -> Channel:
        """Return a channel to another node; raises :class:`ConfigurationError` for a malformed address."""
        return self._channels.get(address)

    def reconnect(self, address: str) -> Channel:
        """Like :meth:`channel`, but without the backoff or the dead connection of an earlier node at the address."""
        self._channels.drop(address)
        return self._channels.get(address)

    async def is_at_configured_address(self, node: NodeId) -> bool:
        """Return whether a member that has moved still responds at its configured client address."""
        try:
            stub = MaintenanceStub(self.channel(self._members.addresses[node]))
            header = (await stub.status(StatusRequest(), timeout=_CONFIRM_TIMEOUT, retry=False)).header
        except OrbitError:
            return False
        return header is not None and header.member_id == number_of(node) and self._members.is_same_cluster(header)

    def header(self) -> ResponseHeader:
        """Return the header of a response of this node. Raises :class:`GRPCError` before Raft has started."""
        return self._members.header(self._revision())

    async def read(
        self, read: Callable[[], Answer], there: Callable[[Channel, CallOptions], Awaitable[Answer]]
    ) -> Answer:
        """Run a linearizable read on the leader."""

        async def here() -> Answer:
            await self._raft.read_index(forward=False)
            return read()

        return await self.lead(here, there)

    async def lead(
        self,
        here: Callable[[], Awaitable[Answer]],
        there: Callable[[Channel, CallOptions], Awaitable[Answer]],
        *,
        timeout: Timeout = None,
    ) -> Answer:
        """Await ``here()`` on the leader, or else ``there(channel, options)`` with a channel to the leader.

        ``here`` may raise :class:`NotLeader` or :class:`ProposalDropped` only if it had no effect. This is for requests
        that neither read nor write keys, so the response gets this node's revision instead of waiting.
        """
        answer = await self.run(here, there, timeout)
        header_of(answer).revision = self._revision()
        return answer

    async def run(
        self,
        here: Callable[[], Awaitable[Answer]],
        there: Callable[[Channel, CallOptions], Awaitable[Answer]],
        timeout: Timeout,
    ) -> Answer:
        """Like :meth:`lead`, for a result that has no header."""
        deadline = anyio.current_time() + self._raft.config.limit(timeout)
        while True:
            try:
                if self._raft.is_leader():
                    return await here()
                return await self._forward(there, deadline)
            except (NotLeader, ProposalDropped) as error:
                if is_forwarded() or anyio.current_time() + _PAUSE >= deadline:
                    raise GRPCError(*LEADER_CHANGED) from error
            await anyio.sleep(_PAUSE)

    async def _forward(self, there: Callable[[Channel, CallOptions], Awaitable[Answer]], deadline: float) -> Answer:
        if is_forwarded():
            raise NotLeader
        known = self._raft.last_leader()
        try:
            leader = known or await self._raft.wait_leader(deadline - anyio.current_time())
        except OutcomeUnknown as error:
            raise GRPCError(*NO_LEADER) from error
        if leader == self._raft.node_id:
            raise NotLeader(str(leader))
        return await self._send(leader, there, deadline - anyio.current_time())

    async def _send(
        self, leader: NodeId, there: Callable[[Channel, CallOptions], Awaitable[Answer]], timeout: float
    ) -> Answer:
        """Send a request to ``leader`` once. Raises :class:`NotLeader` if it certainly was not executed."""
        address = self._members.address(leader)
        if address is None:
            raise GRPCError(Status.UNAVAILABLE, f"etcdserver: this member has no address for the leader {leader}")
        if self._unusable and self._unusable.get(leader) == address:
            address = self._members.addresses[leader]
        options = CallOptions(timeout=timeout, metadata=self._metadata, retry=False)
        try:
            return await there(self.channel(address), options)
        except ConfigurationError as error:
            raise GRPCError(Status.UNAVAILABLE, f"etcdserver: cannot reach the leader {leader}: {error}") from error
        except RpcError as error:
            is_unreachable = isinstance(error.__cause__, ConnectError)
            if (is_unreachable or error.status is Status.UNIMPLEMENTED) and await self._fall_back(leader, address):
                raise NotLeader(str(leader)) from error
            if is_unreachable or (error.status, error.message) == LEADER_CHANGED:
                raise NotLeader(str(leader)) from error
            if isinstance(error, DeadlineExceeded):
                raise GRPCError(*TIMED_OUT) from error
            text = error.message or ""
            if error.status is Status.UNAVAILABLE and not text.startswith("etcdserver: "):
                text = TIMED_OUT[1]  # the connection to the leader failed, not the client's own
            raise GRPCError(error.status, text, error.details) from error

    async def _fall_back(self, leader: NodeId, failed: str) -> bool:
        """Choose the leader's address after one has failed. Return whether that changes it to the configured one."""
        if self._members.addresses.get(leader, failed) == failed:
            self._unusable.pop(leader, None)
            return False
        if not await self.is_at_configured_address(leader):
            return False
        self._unusable[leader] = failed
        return True

    def __repr__(self) -> str:
        return f"<LeaderRoute of {self._raft.node_id}, {self._channels!r}>"


def header_of(answer: Any) -> ResponseHeader:
    """Return the header of any response of etcd's API."""
    header: ResponseHeader = answer.header
    return header


def is_forwarded() -> bool:
    """Return whether another member has forwarded the current call."""
    try:
        metadata: Any = current_call().metadata
    except LocalProtocolError:  # an internal request, outside any call
        return False
    return SENT_ON in metadata
