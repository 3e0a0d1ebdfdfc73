"""The gRPC transport of Raft, with one channel per peer.

A subclass that overrides one of Orbit-RS's three methods, but not ``send``, causes a warning. For a program that calls
those methods itself:

- An empty command is Raft's no-op. Orbit-RS receives it as ``"HeartBeat"``.
- A vote from another node than the target raises ``DecodeError``.
- An acknowledgement from another node is returned with a warning, so count acknowledgements by ``follower_id``.
"""

from __future__ import annotations

import logging
from contextlib import AsyncExitStack
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Self, TypeVar

import anyio
from anyio import TASK_STATUS_IGNORED

from orbit_net._base.aio.failing_loops import checkpoint_failures, failure_checkpoint
from orbit_net._base.aio.gather import gather
from orbit_net._base.aio.lifecycle import Openable
from orbit_net._base.aio.tasks import start_shared
from orbit_net._base.log.rate_limit import OUTAGE, KeyedLogRateLimiter, LogRateLimiter
from orbit_net._base.lru import BoundedDict
from orbit_net._base.public import set_module
from orbit_net._base.validation import Timeout, duration, instance, invalid_argument
from orbit_net._rpc.client.channel_factory import SIZE_SETTING, ChannelFactory
from orbit_net._rpc.transport.sockets.address import parse_address
from orbit_net._transports.common.auth.cluster_security import tls_of
from orbit_net._transports.common.directory.call_channels import CallChannels
from orbit_net._transports.common.silence import PeerKind, noticing_silence
from orbit_net._transports.raft.convert import node_name
from orbit_net._transports.raft.forwarding.link import LeaderLink
from orbit_net._transports.raft.sending.call_sender import CALLS, calling_node, transfer_time
from orbit_net._transports.raft.sending.lingering_channels import LingeringChannels
from orbit_net._transports.raft.sending.outcome_call import query_outcome
from orbit_net._transports.raft.sending.peer import RaftPeer, ask_append, ask_vote
from orbit_net._transports.raft.sending.routing import ADDRESS_REMEDY
from orbit_net.client import TransportConfig
from orbit_net.errors import ConfigurationError, DecodeError, EncodeError, NodeNotFound, OrbitError
from orbit_net.proto.orbit.consensus.services import RaftConsensusStub

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Generator, Iterable, Mapping, Sequence, Set

    from anyio.abc import TaskGroup, TaskStatus

    from orbit_net._transports.raft.applying.outcome_exchange import OutcomeExchange
    from orbit_net._transports.raft.core.messages import (
        AppendEntriesRequest,
        AppendEntriesResponse,
        Message,
        VoteRequest,
        VoteResponse,
    )
    from orbit_net._transports.raft.core.outcomes import OutcomeQuery
    from orbit_net._transports.raft.forwarding.forwarder import Forwarder
    from orbit_net._transports.raft.forwarding.messages import ForwardRequest
    from orbit_net._transports.raft.peer_auth import PeerAuthenticator
    from orbit_net._transports.raft.transport import Receiver
    from orbit_net.client import OutgoingCall, TlsConfig
    from orbit_net.interceptor import Interceptor
    from orbit_net.model import NodeId
    from orbit_net.security import ClusterSecurity

T = TypeVar("T")
_log: Final = logging.getLogger("orbit_net.raft")

_MAX_TRACKED: Final = 256
"""The nodes whose warnings are tracked: far more than a Raft cluster has members."""


class Done:
    """An optional awaitable that returns None immediately, without yielding to the event loop."""

    __slots__ = ()

    def __await__(self) -> Generator[None, None, None]:
        yield from ()

    def __repr__(self) -> str:
        return "<Done>"


@set_module("orbit_net.raft")
class GrpcRaftTransport(Openable):
    """Sends Raft messages to other nodes over gRPC, with one channel per peer.

    Messages to one peer stay in order, peers do not block each other, and a message that cannot be sent is dropped.
    orbit_net peers share one long-lived stream. Orbit-RS peers get unary calls.

    :meth:`send_vote_request`, :meth:`send_append_entries` and :meth:`broadcast_heartbeat` can be called without a
    :class:`RaftConsensus`. Inside ``async with transport`` they keep their connections. Elsewhere a single call closes
    its connection, and repeated calls share one until it has been idle for 5 s. A :class:`RaftConsensus` uses
    :meth:`send` instead, and warns if a subclass overrides only those methods.

    Args:
        node_id: This node's ID.
        node_addresses: The channel target of each node. It may include this node.
        connect_timeout: Limit for connecting, in seconds or as a timedelta. Default: that of ``config``, or 5 s.
        request_timeout: Time without a response, or progress of a transfer, after which the transport reconnects.
            Default: that of ``config``, or 10 s.
        config: Message size, keepalive and other connection settings. Pass the same to :func:`start_raft_server`.
        tls: TLS settings. Pass the same to :func:`start_raft_server`.
        security: Node authentication, with its own TLS settings. It is taken from the :class:`RaftConsensus`, so pass
            it only to a transport that is used on its own.
        interceptors: Client interceptors, run when a call or stream to a peer is opened.
    """

    def __init__(
        self,
        node_id: NodeId,
        node_addresses: Mapping[NodeId, str],
        connect_timeout: Timeout = None,
        request_timeout: Timeout = None,
        *,
        config: TransportConfig | None = None,
        tls: TlsConfig | None = None,
        security: ClusterSecurity | None = None,
        interceptors: Sequence[Interceptor[OutgoingCall]] = (),
    ) -> None:
        instance("config", config, TransportConfig)
        if not hasattr(node_addresses, "items"):
            raise invalid_argument("node_addresses", node_addresses, "a dict of NodeId to address", secret=True)
        self.node_id = node_id
        given = (5.0, 10.0) if config is None else (config.connect_timeout, config.request_timeout)
        connect_timeout = given[0] if connect_timeout is None else connect_timeout
        request_timeout = given[1] if request_timeout is None else request_timeout
        self._settings = replace(
            noticing_silence((config or TransportConfig()).channel_settings(), PeerKind.NODE),
            connect_timeout=duration("GrpcRaftTransport.connect_timeout", connect_timeout),
        )
        self._interceptors = interceptors
        self._tls = tls
        self._apply_security(security)
        self._request_timeout = duration("GrpcRaftTransport.request_timeout", request_timeout)
        self._calls: CallChannels | None = None
        self._closed: CallChannels | None = None
        self._addresses: dict[str, str] = {}
        self._first_addresses: dict[str, str] = {}
        self._peers: dict[str, RaftPeer] = {}
        self._leader_link: LeaderLink | None = None
        self._heartbeat_log = LogRateLimiter(OUTAGE)
        self._missed_logs: BoundedDict[str, LogRateLimiter] = BoundedDict(_MAX_TRACKED)
        self._wrong_sender_log = KeyedLogRateLimiter()
        self._lingering = LingeringChannels()
        self._no_address_logs: BoundedDict[str, LogRateLimiter] = BoundedDict(_MAX_TRACKED)
        self._tasks: TaskGroup | None = None
        self._receiver: Receiver | None = None
        self._recognition: PeerAuthenticator | None = None
        for peer, address in node_addresses.items():
            self.update_node_address(peer, address)

    def _apply_security(self, security: ClusterSecurity | None) -> None:
        """Configure the channels for ``security``. Raises :class:`ConfigurationError` if it conflicts with ``tls``."""
        tls, settings = tls_of(security, self._tls), self._settings
        if security is not None:
            settings = security.introduced(self.node_id, settings)
        self._security = security
        options: dict[str, Any] = {"interceptors": self._interceptors, "size_setting": SIZE_SETTING}
        self._new_factory = partial(ChannelFactory, settings=settings, tls=tls, **options)
        self._channels = self._new_factory()

    async def open(self) -> Self:
        """Keep the channels for unary Raft calls open until :meth:`aclose`, even while no Raft node is running."""
        self._bind_loop()
        if self._calls is not None:
            raise ConfigurationError("the transport is already open: it is running, or inside 'async with'")
        self._calls = await CallChannels(self._channels).open()
        return self

    async def aclose(self) -> None:
        """Close the channels that are kept for unary calls to other nodes."""
        # If another task has closed them, this task may still have to exit their block.
        if self._calls is not None:
            self._closed, self._calls = self._calls, None
        if self._closed is not None:
            await self._closed.aclose()
        await self._lingering.aclose()

    async def run(self, receiver: Receiver, *, task_status: TaskStatus[None] = TASK_STATUS_IGNORED) -> None:
        """Run the peer connections until cancelled. Raises :class:`ConfigurationError` if already running."""
        if self._tasks is not None:
            raise ConfigurationError(
                "this Raft transport is already in use by another RaftConsensus; create one transport for each"
            )
        self._join(getattr(receiver, "recognition", None))
        # Only a warning: a cluster of one node sends nothing, and works with any transport.
        if (owner := getattr(receiver, "node_id", self.node_id)) != self.node_id:
            text = "the Raft transport of %s was created for %s; pass each node's own ID to its GrpcRaftTransport"
            _log.warning(text, owner, self.node_id)
        self._warn_of_unused_overrides()
        async with AsyncExitStack() as stack:
            # If the user has opened the transport, the user also closes it.
            if self._calls is None:
                await stack.enter_async_context(self)
            await self._run_peers(receiver, task_status)

    def _warn_of_unused_overrides(self) -> None:
        """Only a warning: the overrides may serve the program's own calls."""
        unused = [method.name for method in CALLS if _overrides(self, method.name)]
        if unused and not _overrides(self, "send"):
            _log.warning(
                "%s overrides %s, which its Raft node never calls: override send(message), or start the node with an "
                "object that has only send_vote_request, send_append_entries and broadcast_heartbeat",
                type(self).__name__,
                ", ".join(unused),
            )

    def _join(self, recognition: PeerAuthenticator | None) -> None:
        """Adopt the security settings of the node that runs this transport."""
        self._recognition = recognition
        if recognition is None or recognition.security is self._security:
            return
        if self._security is not None:
            raise ConfigurationError(
                "the Raft transport and its RaftConsensus have different security settings; pass security= only "
                "to RaftConsensus"
            )
        if self._calls is not None:
            raise ConfigurationError(
                "the Raft transport is already open without security; create it with the same security= as its "
                "RaftConsensus"
            )
        self._apply_security(recognition.security)
        for address in self._addresses.values():
            self.check_address(address)

    def _metadata(self) -> Mapping[str, str]:
        recognition = self._recognition or calling_node.get()
        return {} if recognition is None else recognition.metadata

    def _report_cluster(self, peer: str, foreign: bool) -> None:
        if self._recognition is not None:
            self._recognition.report_cluster(peer, foreign=foreign)

    def _report_metadata(self, peer: str, metadata: Mapping[str, Any]) -> None:
        if (support := getattr(self._receiver, "support", None)) is not None:
            support.report(peer, metadata)

    async def _run_peers(self, receiver: Receiver, task_status: TaskStatus[None]) -> None:
        async with anyio.create_task_group() as self._tasks:
            self._receiver = receiver
            task_status.started()
            try:
                await anyio.Event().wait()
            finally:
                self._peers.clear()
                self._leader_link = None
                self._receiver = None

    def send(self, message: Message) -> None:
        """Queue a message without waiting. It is dropped if the target's address is unknown."""
        peer = self._peers.get(message.target) or self._connect(message.target)
        if peer is not None:
            peer.send(message)

    def _forward_to_leader(self, request: ForwardRequest, forwarder: Forwarder) -> None:
        """Queue a forwarded request without waiting."""
        if self._receiver is None or self._tasks is None:
            return
        address = self._addresses.get(request.target)
        if address is None:
            reason = f"the transport has no address for the leader; {ADDRESS_REMEDY}"
            forwarder.link_failed(request.term, reason, is_refusal=True)
            return
        link = self._leader_link
        if link is None or not link.reaches(request.term, address):
            if link is not None:
                link.close()
            link = self._leader_link = LeaderLink(request.term, address, forwarder)
            start_shared(self._tasks, link.run, self._channels.make, self._metadata())
        link.send(request)

    def _query_outcome(self, query: OutcomeQuery, exchange: OutcomeExchange) -> None:
        """Send a query about the outcome of an entry without waiting."""
        if self._receiver is not None and self._tasks is not None:
            make_stub = partial(self._stub_for, query.target)
            start_shared(self._tasks, query_outcome, make_stub, query, self._metadata(), exchange)

    def _stub_for(self, name: str) -> RaftConsensusStub:
        address = self._addresses.get(name)
        if address is None or self._calls is None:
            raise NodeNotFound(f"the transport has no channel to node {name}")
        return RaftConsensusStub(self._calls.get(address))

    def _connect(self, name: str) -> RaftPeer | None:
        address = self._addresses.get(name)
        if self._receiver is None or self._tasks is None:
            return None
        if address is None:
            self._log_no_address(name)
            return None
        peer = self._peers[name] = RaftPeer(
            str(self.node_id),
            name,
            address,
            self._receiver,
            make_channel=self._channels.make,
            metadata=self._metadata,
            report_cluster=partial(self._report_cluster, name),
            report_metadata=partial(self._report_metadata, name),
            silence=self._request_timeout,
            trusted=self._recognition is not None and self._recognition.trusts(name),
            first_address=self._first_addresses[name],
        )
        start_shared(self._tasks, peer.run)
        return peer

    def _release_former(self, current: Set[str]) -> None:
        """End the connections to all nodes but the ``current`` ones. Their addresses stay: the program may use them."""
        for name in self._peers.keys() - current:
            self._peers.pop(name).retire()

    def _log_no_address(self, name: str) -> None:
        """Warn that messages are dropped. As for a peer that is down, not at first: its address may be on its way."""
        limiter = self._no_address_logs.get(name)
        if limiter is None:
            limiter = self._no_address_logs[name] = LogRateLimiter.for_connections()
        if limiter.count(anyio.current_time()):
            known = ", ".join(map(repr, sorted(self._addresses))) or "no node"
            text = "%s has no address for the Raft member %r and drops its messages; it has addresses for %s: %s"
            _log.warning(
                text, self.node_id, name, known, ADDRESS_REMEDY, extra={"node": str(self.node_id), "peer": name}
            )

    def check_address(self, address: str) -> None:
        """Raise :class:`ConfigurationError` for a malformed address, or a plaintext one when ``tls`` is set."""
        parse_address(address)
        self._channels.credentials(address)

    def reaches(self, node_id: NodeId) -> bool:
        """Return whether the transport has an address for the node."""
        return str(node_id) in self._addresses

    def update_node_address(self, node_id: NodeId, address: str) -> Done:
        """Set a node's address, replacing any connection to the old one.

        It takes effect immediately; awaiting the result is optional. Raises :class:`ConfigurationError` for a malformed
        address, or a plaintext one (``http://``) when TLS is configured.
        """
        self.check_address(address)
        peer = str(node_id)
        before = self._addresses.get(peer)
        self._addresses[peer] = address
        self._first_addresses.setdefault(peer, address)
        # Another node may have taken over the address: then its channel stays.
        if before is not None and before not in self._addresses.values():
            self._lingering.drop(before)
            if self._calls is not None:
                self._calls.drop(before)
        if peer in self._peers:
            self._peers[peer].move(address)
        return Done()

    # --- unary calls, as in Orbit-RS -------------------------------------------------------------

    async def send_vote_request(self, target: NodeId, request: VoteRequest) -> VoteResponse:
        """Call RequestVote on ``target``.

        Raises :class:`NodeNotFound`, :class:`RpcError`, or :class:`DecodeError` if another node responds.
        """
        response = await self._ask(
            target, lambda stub: ask_vote(stub, request, self._request_timeout, self._metadata())
        )
        if not _is_from(response.sender, target):
            raise DecodeError(f"expected a Raft vote from {target}, got one from {response.sender}; check its address")
        return response

    async def send_append_entries(self, target: NodeId, request: AppendEntriesRequest) -> AppendEntriesResponse:
        """Call AppendEntries on ``target``. A response from another node is returned, with a warning.

        A command is a str or UTF-8 bytes. An empty one is Raft's no-op, which is sent as Orbit-RS's ``"HeartBeat"``
        with ``no_op`` set. Raises :class:`NodeNotFound`, :class:`RpcError`, or :class:`EncodeError` for other commands.
        """
        timeout = self._request_timeout
        if calling_node.get() is not None:
            timeout += transfer_time(request)
        response = await self._ask(target, lambda stub: ask_append(stub, request, timeout, self._metadata()))
        if not _is_from(response.sender, target):
            level = self._wrong_sender_log.level(target, anyio.current_time())
            text = "%s sent Raft entries to %s, but %s has responded; check its address, and count by follower_id"
            _log.log(level, text, self.node_id, target, response.sender)
        return response

    async def broadcast_heartbeat(
        self, nodes: Iterable[NodeId], request: AppendEntriesRequest
    ) -> list[AppendEntriesResponse]:
        """Call AppendEntries on all ``nodes`` concurrently, and return the responses of those that succeed.

        If all fail, or one keeps failing, a warning is logged, at most once a minute. Raises :class:`EncodeError` like
        :meth:`send_append_entries`.
        """
        answers: list[AppendEntriesResponse] = []
        failures: dict[NodeId, str] = {}

        async def ask(node: NodeId) -> None:
            try:
                answers.append(await self.send_append_entries(node, request))
            except EncodeError:
                raise
            except OrbitError as error:
                failures[node] = str(error)
            else:
                if self._missed_logs:
                    self._missed_logs.pop(str(node), None)

        asked = [(node,) for node in nodes]
        if asked:
            await gather(ask, asked)
            if answers:
                self._heartbeat_log.reset()
            if failures and calling_node.get() is None:  # a node logs its own failures
                self._log_missed(failures, is_total=not answers)
        if not answers:
            await failure_checkpoint()
        return answers

    def _log_missed(self, failures: Mapping[NodeId, str], *, is_total: bool) -> None:
        now, extra = anyio.current_time(), {"node": str(self.node_id)}
        if is_total:
            level = self._heartbeat_log.level(now)
            _log.log(level, "%s: Raft heartbeat failed for all %d nodes", self.node_id, len(failures), extra=extra)
            return
        for node, cause in failures.items():
            name = str(node)
            limiter = self._missed_logs.get(name)
            if limiter is None:
                limiter = self._missed_logs[name] = LogRateLimiter.for_connections()
            text = "%s: Raft heartbeat failed for %s: %s"
            _log.log(limiter.level(now), text, self.node_id, name, cause, extra={**extra, "peer": name})

    @checkpoint_failures
    async def _ask(self, target: NodeId, call: Callable[[RaftConsensusStub], Awaitable[T]]) -> T:
        address = self._addresses.get(str(target))
        if address is None:
            raise NodeNotFound(f"no address is known for node {target}")
        if self._calls is not None:
            return await call(RaftConsensusStub(self._calls.get(address)))
        # No task reloads the certificates of the shared factory here, so a new one reads them for each channel.
        return await self._lingering.call(
            address, lambda: self._new_factory().make(address), lambda channel: call(RaftConsensusStub(channel))
        )

    def __repr__(self) -> str:
        return f"<GrpcRaftTransport of {self.node_id} to {', '.join(sorted(self._addresses))}>"


def _is_from(sender: str, target: NodeId) -> bool:
    return sender == node_name(str(target))


def _overrides(transport: GrpcRaftTransport, name: str) -> bool:
    return getattr(getattr(transport, name), "__func__", None) is not getattr(GrpcRaftTransport, name)


def address_tables(transport: object) -> tuple[Mapping[str, str], Mapping[str, str]]:
    """Return the first and the current address of each node, by name. Both are empty for a user's own transport."""
    if not isinstance(transport, GrpcRaftTransport):
        return {}, {}
    return transport._first_addresses, transport._addresses  # noqa: SLF001 - not public
