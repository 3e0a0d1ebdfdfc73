"""The gRPC service ``orbit.consensus.RaftConsensus``, which receives messages from other Raft nodes."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeVar

import anyio
from anyio.lowlevel import checkpoint
from grpclib.const import Status
from grpclib.exceptions import GRPCError

from orbit_net._base.public import set_module
from orbit_net._rpc.server.call import end_last
from orbit_net._rpc.server.own_server import require_own_server
from orbit_net._transports.common.auth.cluster_security import tls_of
from orbit_net._transports.common.model.frozen import replacer
from orbit_net._transports.group.support import own_report
from orbit_net._transports.raft.consensus import node_of
from orbit_net._transports.raft.convert import (
    append_from_proto,
    append_response_to_proto,
    forward_from_proto,
    message_from_proto,
    outcome_query_from_proto,
    snapshot_from_proto,
    vote_from_proto,
    vote_response_to_proto,
)
from orbit_net._transports.raft.core.messages import (
    AppendEntriesRequest,
    AppendEntriesResponse,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from orbit_net._transports.raft.sending.routing import ReplyQueue
from orbit_net.errors import ConfigurationError, DecodeError, OrbitError
from orbit_net.proto.orbit.consensus.services import RaftConsensusBase
from orbit_net.server import Server, ServerSettings, current_call

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Sequence

    from anyio.abc import TaskStatus

    from orbit_net._transports.raft.consensus import RaftConsensus
    from orbit_net._transports.raft.node import RaftNode
    from orbit_net.client import TransportConfig
    from orbit_net.interceptor import Interceptor
    from orbit_net.net import TlsConfig
    from orbit_net.proto.orbit.consensus import (
        AppendEntriesRequestProto,
        AppendEntriesResponseProto,
        ForwardRequestProto,
        PeerMessageProto,
        SnapshotChunkProto,
        VoteRequestProto,
        VoteResponseProto,
    )
    from orbit_net.server import ServerStream


Request = TypeVar("Request")
Decoded = TypeVar("Decoded")

_LARGE: Final = 65_536
"""Message size in bytes above which the handler yields to the driver before reading on, to bound memory."""
_REQUESTS: Final = (VoteRequest, AppendEntriesRequest, TimeoutNow)
_with_keeps_log: Final = replacer(AppendEntriesRequest, "keeps_log")


@set_module("orbit_net.raft")
class RaftService(RaftConsensusBase):
    """The gRPC service that passes other nodes' Raft messages to ``consensus`` and returns its responses.

    A request fails with UNAVAILABLE if the node is stopped, INVALID_ARGUMENT if it is malformed, and PERMISSION_DENIED
    if the sender is not a member of the cluster. TLS, interceptors and message size limits are configured on the
    server.
    """

    _needs_security = True

    def __init__(self, consensus: RaftConsensus) -> None:
        self._raft = node_of(consensus)
        self._recognition = consensus.recognition
        self._node = str(consensus.node_id)
        self._cluster_tls = self._recognition.security and self._recognition.security.tls
        self.exposed = None if consensus.recognition.security else _EXPOSED
        """What unauthenticated peers could do with this service, or None if it has security."""

    def _unary_unary(
        self, method: Callable[[Any], Awaitable[Any]]
    ) -> Callable[[ServerStream[Any, Any]], Awaitable[None]]:
        handle = super()._unary_unary(method)

        async def limited(stream: ServerStream[Any, Any]) -> None:
            self._recognition.limit(stream)
            await handle(stream)

        return limited

    async def request_vote(self, request: VoteRequestProto) -> VoteResponseProto:
        """Handle a RequestVote call."""
        message = self._decode(vote_from_proto, request)
        answer = await self._raft.ask(self._recognition.check(current_call(), message) or message)
        assert isinstance(answer, VoteResponse)
        return vote_response_to_proto(answer)

    async def append_entries(self, request: AppendEntriesRequestProto) -> AppendEntriesResponseProto:
        """Handle an AppendEntries call."""
        message = self._decode(append_from_proto, request)
        # An Orbit-RS leader sends no entries, no commit index and no heartbeat round number.
        if not (message.entries or message.leader_commit or message.context):
            message = _with_keeps_log(message, False)
        answer = await self._raft.ask(self._recognition.check(current_call(), message) or message)
        assert isinstance(answer, AppendEntriesResponse)
        return append_response_to_proto(answer)

    def _decode(self, convert: Callable[[Request, str], Decoded], request: Request) -> Decoded:
        try:
            return convert(request, self._node)
        except DecodeError as error:
            raise GRPCError(Status.INVALID_ARGUMENT, str(error)) from error

    async def exchange(self, stream: ServerStream[PeerMessageProto, PeerMessageProto]) -> None:
        """Receive a stream of Raft messages from one peer, until the peer ends it or the server shuts down."""
        require_own_server(stream)
        replies = ReplyQueue(self._raft.is_leader_unreachable)
        sender: str | None = None
        asking: str | None = None
        refusal: BaseException | None = None
        self._recognition.limit(stream)
        try:
            await stream.send_initial_metadata(metadata=own_report(self._raft.support))
            async with anyio.create_task_group() as tasks:
                end_last(stream, tasks.cancel_scope.cancel)  # the other calls may be waiting for entries
                tasks.start_soon(replies.send_all, stream)
                async for proto in stream:
                    if proto.forward_request is not None:
                        await self._receive_forwarded(stream, proto.forward_request, replies)
                        continue
                    if proto.outcome_query is not None:
                        query = outcome_query_from_proto(proto.outcome_query, self._node)
                        self._recognition.check(stream, query)
                        self._raft.receive_query(query, replies.put)
                        continue
                    message = message_from_proto(proto, self._node)
                    # Authenticate once: a stream carries the messages of one node.
                    if message.sender != sender:
                        if sender is not None:
                            raise DecodeError(f"the Raft stream of {sender} carries a message from {message.sender}")
                        substitute = self._recognition.check(stream, message)
                        if substitute is not None:
                            replies.put(await self._raft.ask(substitute))
                            continue
                        sender = message.sender
                        self._raft.support.report(sender, stream.metadata)
                    else:
                        self._recognition.recheck(stream, message.sender)
                    # Responses to the peer's requests go back on this stream. Responses to ours arrive on the stream
                    # that we opened.
                    if asking is None and isinstance(message, _REQUESTS):
                        asking = message.sender
                        self._raft.replies.attach(asking, replies)
                    self._raft.receive(message)
                    if stream.message_size > _LARGE:
                        await checkpoint()
                # The peer has half-closed. It opens a new stream when it has more to send.
                tasks.cancel_scope.cancel()
        except* DecodeError as errors:
            refusal = GRPCError(Status.INVALID_ARGUMENT, str(errors.exceptions[0]))
        except* OrbitError:
            pass  # the peer or the connection is gone
        except* GRPCError as errors:
            refusal = errors.exceptions[0]
        finally:
            if asking is not None:
                self._raft.replies.detach(asking, replies)
        if refusal is not None:
            raise refusal

    async def _receive_forwarded(
        self, stream: ServerStream[Any, Any], proto: ForwardRequestProto, replies: ReplyQueue
    ) -> None:
        request = forward_from_proto(proto, self._node)
        self._recognition.check(stream, request)
        self._raft.receive_forwarded(request, replies.put)
        if stream.message_size > _LARGE:
            await checkpoint()

    async def install_snapshot(self, requests: AsyncIterator[SnapshotChunkProto]) -> AppendEntriesResponseProto:
        """Receive a snapshot, and respond once it is installed."""
        self._recognition.limit(current_call())
        head = await anext(requests, None)
        if head is None:
            raise GRPCError(Status.INVALID_ARGUMENT, "the snapshot stream has no header chunk")
        message = self._decode(snapshot_from_proto, head)
        self._recognition.check(current_call(), message)
        raft = self._raft
        with raft.snapshots.turn():
            # A snapshot from a stale term is rejected whatever it contains, so stop reading it.
            wanted = partial(_is_current, raft, message.term)
            data = await raft.snapshots.take(head, requests, wanted)
            snapshot = replace(message.snapshot, data=data)
            answer = await raft.ask(replace(message, snapshot=snapshot), size=data.size)
        assert isinstance(answer, AppendEntriesResponse)
        return append_response_to_proto(answer)


_EXPOSED: Final = (
    "Raft accepts any peer that has seen the cluster ID, and a node that is waiting to join accepts any peer"
)


def _is_current(raft: RaftNode, term: int) -> bool:
    return raft.get_current_term() <= term


async def start_raft_server(
    consensus: RaftConsensus,
    address: str,
    *,
    services: Collection[Any] = (),
    config: TransportConfig | None = None,
    settings: ServerSettings | None = None,
    tls: TlsConfig | None = None,
    interceptors: Sequence[Interceptor[ServerStream[Any, Any]]] = (),
    insecure: bool = False,
    task_status: TaskStatus[list[str]] = anyio.TASK_STATUS_IGNORED,
) -> None:
    """Run a gRPC server for a Raft node until cancelled, or until the node fails.

    After a failure the server drains, so its health services report NOT_SERVING, and this raises the node's error.

    ``await task_group.start(start_raft_server, consensus, address)`` returns the server's targets. If ``consensus`` has
    ``security``, the server takes its TLS settings from there and verifies the peers' secret.

    Args:
        consensus: The node that receives the messages.
        address: The address to listen on.
        services: Further services to serve on the same port.
        config: The configuration of the nodes' transports. The server accepts their message size and pings.
        settings: Explicit server settings, instead of ``config``. With neither, the defaults match.
        tls: TLS settings. Use ``client_verification="required"`` for mutual TLS.
        interceptors: Server interceptors.
        insecure: Lets a node without ``security`` listen beyond loopback, where any host can then act as a node.

    Raises:
        ConfigurationError: Both ``config`` and ``settings`` are given, or ``address`` needs security or ``insecure``.
        StorageError: The node's storage failed.
        RaftError: The node stopped for another cause; see :meth:`RaftConsensus.wait_stopped`.
    """
    raft = node_of(consensus)
    if config is not None:
        if settings is not None:
            raise ConfigurationError(
                "the Raft server takes config or settings, not both; see ServerSettings.matching(config)"
            )
        settings = ServerSettings.matching(config)
    security = consensus.recognition.security
    if security is not None and security.secret is not None and security.service not in services:
        services = [security.service, *services]
    server = Server(
        [RaftService(consensus), *services],
        settings=settings,
        tls=tls_of(security, tls),
        interceptors=interceptors,
        insecure=insecure,
    )
    async with server:
        await server.serve(address, background=[raft.wait_failed], task_status=task_status)
