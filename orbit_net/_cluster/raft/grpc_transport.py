"""Raft over gRPC: one channel a node."""

from __future__ import annotations

import logging
from contextlib import AsyncExitStack
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Final, Self, TypeVar

import anyio
from anyio import TASK_STATUS_IGNORED

from orbit_net._base.aio.gather import gather
from orbit_net._base.aio.tasks import Openable, TaskOwner
from orbit_net._base.log.rate_limit import OUTAGE, LogRateLimiter
from orbit_net._base.public import set_module
from orbit_net._base.validation import Timeout, duration, instance
from orbit_net._cluster.raft.peer import RaftPeer, ask_append, ask_vote
from orbit_net._rpc.client.channel_factory import ChannelFactory
from orbit_net.client import TransportConfig
from orbit_net.errors import ConfigurationError, NodeNotFound, OrbitError
from orbit_net.net import parse_address
from orbit_net.proto.orbit.consensus.services import RaftConsensusStub
from orbit_net.security import tls_of

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Generator, Iterable, Mapping, Sequence

    from anyio.abc import TaskGroup, TaskStatus

    from orbit_net._cluster.raft.core.messages import (
        AppendEntriesRequest,
        AppendEntriesResponse,
        Message,
        VoteRequest,
        VoteResponse,
    )
    from orbit_net._cluster.raft.peer_auth import PeerAuthenticator
    from orbit_net._cluster.raft.transport import Receiver
    from orbit_net.client import Channel, OutgoingCall, TlsConfig
    from orbit_net.interceptor import Interceptor
    from orbit_net.model import NodeId
    from orbit_net.security import ClusterSecurity

T = TypeVar("T")
_log: Final = logging.getLogger("orbit_net.raft")


class Done:
    """Awaiting it returns None at once: it never yields to other tasks and cannot be cancelled. Nobody has to."""

    __slots__ = ()

    def __await__(self) -> Generator[None, None, None]:
        yield from ()

    def __repr__(self) -> str:
        return "<Done>"


_CLOSE_GRACE = 0.2
"""Seconds that leaving waits for the other ends to read the last frames."""


class CallChannels(Openable):
    """One channel for each address that was asked, made by ``factory`` at the first call.

    Needs ``async with``, which closes them, and watches the certificates of the factory.
    """

    def __init__(self, factory: ChannelFactory) -> None:
        self._factory = factory
        self._tasks = TaskOwner("the calls of a Raft transport")
        self._channels: dict[str, tuple[Channel, anyio.CancelScope]] = {}

    async def open(self) -> Self:
        """Begin; connections are made when they are asked for."""
        await self._tasks.open()
        self._tasks.start_soon(self._factory.watch)
        return self

    async def aclose(self) -> None:
        """Close all connections, within one grace."""
        await self._tasks.close(self._finish)

    async def _finish(self) -> None:
        # All are closed first and waited for then, so that the grace is one for all.
        transports = [channel.transport for channel, _ in self._channels.values()]
        for address in list(self._channels):
            self.drop(address)
        with anyio.move_on_after(_CLOSE_GRACE):
            for transport in transports:
                await transport.wait_idle()

    def get(self, address: str) -> Channel:
        """Return the channel to ``address``; raises :class:`ConfigurationError` for a malformed one."""
        found = self._channels.get(address)
        if found is None:
            found = self._channels[address] = (self._factory.make(address), anyio.CancelScope())
            found[0].attach(self._tasks)
            self._tasks.start_soon(self._run, *found)
        return found[0]

    @staticmethod
    async def _run(channel: Channel, scope: anyio.CancelScope) -> None:
        with scope:
            await channel.run()

    def drop(self, address: str) -> None:
        """Close the channel to an address that nobody has any more: what is open there fails. Does not wait."""
        found = self._channels.pop(address, None)
        if found is not None:
            channel, scope = found
            channel.close()
            scope.cancel()

    def __len__(self) -> int:
        return len(self._channels)

    def __repr__(self) -> str:
        return f"<CallChannels to {', '.join(self._channels) or 'nobody'}>"


@set_module("orbit_net.raft")
class GrpcRaftTransport(Openable):
    """Sends Raft's messages to other nodes, each over a channel of its own.

    ``node_addresses`` says where each is reached (targets as of :class:`Channel`); this node may be among them. A
    connection may take ``connect_timeout`` (seconds or a timedelta, as all times); after ``request_timeout`` without an
    answer it is given up and made anew. Messages to one node keep their order; to different nodes they do not wait for
    each other. What cannot be sent is dropped. A node that only has the two calls of Orbit-RS is served by them.

    ``config`` says the rest of what connections are made with (message size, keepalive), and these two times where
    they are not given: 5 and 10 s without either; give the same one to :func:`start_raft_server` on all nodes, and with
    ``tls`` the same :class:`~orbit_net.net.TlsConfig`. ``interceptors`` stand around the opening of each call to
    another node (see :mod:`orbit_net.interceptor`), which is one long call for nodes of this library. The calls of
    Orbit-RS keep their connections, one for each node, while the transport runs or inside ``async with transport``;
    elsewhere each makes its own.

    ``security`` is that of the :class:`RaftConsensus` which runs the transport, and need only be given there; give it
    here as well for a transport that makes calls by itself. It has its own ``tls``.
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
        self.node_id = node_id
        given = (5.0, 10.0) if config is None else (config.connect_timeout, config.request_timeout)
        connect_timeout = given[0] if connect_timeout is None else connect_timeout
        request_timeout = given[1] if request_timeout is None else request_timeout
        self._settings = replace(
            (config or TransportConfig()).channel_settings(),
            connect_timeout=duration("GrpcRaftTransport.connect_timeout", connect_timeout),
        )
        self._interceptors = interceptors
        self._tls = tls
        self._go_by(security)
        self._request_timeout = duration("GrpcRaftTransport.request_timeout", request_timeout)
        self._calls: CallChannels | None = None
        self._closed: CallChannels | None = None
        self._addresses: dict[str, str] = {}
        self._peers: dict[str, RaftPeer] = {}
        self._unheard = LogRateLimiter(OUTAGE)
        self._tasks: TaskGroup | None = None
        self._receiver: Receiver | None = None
        self._recognition: PeerAuthenticator | None = None
        for peer, address in node_addresses.items():
            self.update_node_address(peer, address)

    def _go_by(self, security: ClusterSecurity | None) -> None:
        """Connect to others as the security says. Raises :class:`ConfigurationError` for what does not go with it."""
        tls, settings = tls_of(security, self._tls), self._settings
        if security is not None:
            settings = security.introduced(self.node_id, settings)
        self._security = security
        self._new_factory = partial(ChannelFactory, settings=settings, tls=tls, interceptors=self._interceptors)
        self._channels = self._new_factory()

    async def open(self) -> Self:
        """Keep connections before a node runs on this transport, and after it."""
        if self._calls is not None:
            raise ConfigurationError("the transport keeps its connections already: it runs, or was entered")
        self._calls = await CallChannels(self._channels).open()
        return self

    async def aclose(self) -> None:
        """Close them."""
        # Those that another task has closed may have a block to leave.
        if self._calls is not None:
            self._closed, self._calls = self._calls, None
        if self._closed is not None:
            await self._closed.aclose()

    async def run(self, receiver: Receiver, *, task_status: TaskStatus[None] = TASK_STATUS_IGNORED) -> None:
        """Own the peers until cancelled. Raises :class:`ConfigurationError` when it runs already."""
        if self._tasks is not None:
            raise ConfigurationError("a transport serves one RaftConsensus; make another")
        self._join(getattr(receiver, "recognition", None))
        async with AsyncExitStack() as stack:
            # Entered by its user already, who leaves it too.
            if self._calls is None:
                await stack.enter_async_context(self)
            await self._run_peers(receiver, task_status)

    def _join(self, recognition: PeerAuthenticator | None) -> None:
        """Go by the security of the node that runs this transport."""
        self._recognition = recognition
        if recognition is None or recognition.security is self._security:
            return
        if self._security is not None:
            raise ConfigurationError("the transport has another security than its RaftConsensus: give it to that alone")
        if self._calls is not None:
            raise ConfigurationError("the transport has connections already: give it the security of the RaftConsensus")
        self._go_by(recognition.security)
        for address in self._addresses.values():
            self.check_address(address)

    def _metadata(self) -> Mapping[str, str]:
        return {} if self._recognition is None else self._recognition.metadata

    def _report_cluster(self, peer: str, foreign: bool) -> None:
        if self._recognition is not None:
            self._recognition.report_cluster(peer, foreign=foreign)

    async def _run_peers(self, receiver: Receiver, task_status: TaskStatus[None]) -> None:
        async with anyio.create_task_group() as self._tasks:
            self._receiver = receiver
            task_status.started()
            try:
                await anyio.sleep_forever()
            finally:
                self._peers.clear()
                self._receiver = None

    def send(self, message: Message) -> None:
        """Send without waiting; drop what has no address."""
        peer = self._peers.get(message.target) or self._connect(message.target)
        if peer is not None:
            peer.send(message)

    def _connect(self, name: str) -> RaftPeer | None:
        address = self._addresses.get(name)
        if address is None or self._receiver is None or self._tasks is None:
            return None
        peer = self._peers[name] = RaftPeer(
            str(self.node_id),
            name,
            address,
            self._receiver,
            make_channel=self._channels.make,
            metadata=self._metadata,
            report_cluster=partial(self._report_cluster, name),
            silence=self._request_timeout,
            trusted=self._recognition is not None and self._recognition.trusts(name),
        )
        self._tasks.start_soon(peer.run)
        return peer

    def check_address(self, address: str) -> None:
        """Raise :class:`ConfigurationError` for a malformed address, or for plain text where there is ``tls``."""
        parse_address(address)
        self._channels.credentials(address)

    def reaches(self, node_id: NodeId) -> bool:
        """Whether the transport was told where a node is."""
        return str(node_id) in self._addresses

    def update_node_address(self, node_id: NodeId, address: str) -> Done:
        """Reach a node at ``address`` from now on; an open connection to another one is replaced.

        It is done when this returns; the result may be awaited or not. Raises :class:`ConfigurationError` for a
        malformed address, and for one that asks for plain text (``http://``) where there is ``tls``.
        """
        self.check_address(address)
        peer = str(node_id)
        before = self._addresses.get(peer)
        self._addresses[peer] = address
        # Another node may have taken over the address: then its channel stays.
        if self._calls is not None and before is not None and before not in self._addresses.values():
            self._calls.drop(before)
        if peer in self._peers:
            self._peers[peer].move(address)
        return Done()

    # --- the calls of Orbit-RS -------------------------------------------------------------------

    async def send_vote_request(self, target: NodeId, request: VoteRequest) -> VoteResponse:
        """Ask for a vote. Raises :class:`NodeNotFound`, :class:`RpcError`."""
        return await self._ask(target, lambda stub: ask_vote(stub, request, self._request_timeout, self._metadata()))

    async def send_append_entries(self, target: NodeId, request: AppendEntriesRequest) -> AppendEntriesResponse:
        """Hand over entries. Raises :class:`NodeNotFound`, :class:`RpcError`."""
        return await self._ask(target, lambda stub: ask_append(stub, request, self._request_timeout, self._metadata()))

    async def broadcast_heartbeat(
        self, nodes: Iterable[NodeId], request: AppendEntriesRequest
    ) -> list[AppendEntriesResponse]:
        """Ask all ``nodes`` at the same time; those that do not answer are left out.

        Where not one does, the log has a WARNING, and one a minute while that goes on.
        """
        answers: list[AppendEntriesResponse] = []

        async def ask(node: NodeId) -> None:
            try:
                answers.append(await self.send_append_entries(node, request))
            except OrbitError:
                return

        asked = [(node,) for node in nodes]
        if asked:
            await gather(ask, asked)
            if answers:
                self._unheard.reset()
            else:
                level, extra = self._unheard.level(anyio.current_time()), {"node": str(self.node_id)}
                _log.log(level, "%s: a heartbeat to %d nodes reached nobody", self.node_id, len(asked), extra=extra)
        return answers

    async def _ask(self, target: NodeId, call: Callable[[RaftConsensusStub], Awaitable[T]]) -> T:
        address = self._addresses.get(str(target))
        if address is None:
            raise NodeNotFound(f"the address of {target} is not known")
        if self._calls is not None:
            return await call(RaftConsensusStub(self._calls.get(address)))
        # Nobody watches the files of the certificates here, so they are read for this one.
        async with self._new_factory().make(address) as channel:
            return await call(RaftConsensusStub(channel))

    def __repr__(self) -> str:
        return f"<GrpcRaftTransport of {self.node_id} to {', '.join(sorted(self._addresses))}>"
