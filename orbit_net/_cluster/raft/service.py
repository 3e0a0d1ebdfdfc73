"""``orbit.consensus.RaftConsensus``: what other nodes call."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeVar

import anyio
from anyio.lowlevel import checkpoint
from grpclib.const import Status
from grpclib.exceptions import GRPCError

from orbit_net._base.public import set_module
from orbit_net._cluster.raft.convert import (
    append_from_proto,
    append_response_to_proto,
    message_from_proto,
    snapshot_from_proto,
    vote_from_proto,
    vote_response_to_proto,
)
from orbit_net._cluster.raft.core.messages import (
    AppendEntriesRequest,
    AppendEntriesResponse,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from orbit_net._cluster.raft.routing import ReplyQueue
from orbit_net.errors import ConfigurationError, DecodeError, OrbitError
from orbit_net.proto.orbit.consensus.services import RaftConsensusBase
from orbit_net.security import tls_of
from orbit_net.server import Server, ServerSettings, current_call

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Sequence

    from anyio.abc import TaskStatus

    from orbit_net._cluster.raft.consensus import RaftConsensus
    from orbit_net.client import TransportConfig
    from orbit_net.interceptor import Interceptor
    from orbit_net.net import TlsConfig
    from orbit_net.proto.orbit.consensus import (
        AppendEntriesRequestProto,
        AppendEntriesResponseProto,
        PeerMessageProto,
        SnapshotChunkProto,
        VoteRequestProto,
        VoteResponseProto,
    )
    from orbit_net.server import ServerStream


Request = TypeVar("Request")
Decoded = TypeVar("Decoded")

_LARGE: Final = 65_536
"""Bytes of a message after which the core has its turn before the next one is read: many would fill the memory."""
_ASKED: Final = (VoteRequest, AppendEntriesRequest, TimeoutNow)


@set_module("orbit_net.raft")
class RaftService(RaftConsensusBase):
    """Hands the messages of other nodes to ``consensus`` and its answers back.

    A request to a node that has stopped fails with UNAVAILABLE, a malformed one with INVALID_ARGUMENT, and one of
    somebody who is no node of the cluster with PERMISSION_DENIED (:class:`PeerAuthenticator`).
    Certificates, interceptors and the size of messages are its server's.
    """

    def __init__(self, consensus: RaftConsensus) -> None:
        self._consensus = consensus
        self._recognition = consensus.recognition
        self._node = str(consensus.node_id)
        self.exposed = None if consensus.recognition.security else _EXPOSED
        """What a server warns of that strangers can reach."""

    def _unary_unary(
        self, method: Callable[[Any], Awaitable[Any]]
    ) -> Callable[[ServerStream[Any, Any]], Awaitable[None]]:
        handle = super()._unary_unary(method)

        async def limited(stream: ServerStream[Any, Any]) -> None:
            self._recognition.limit(stream)
            await handle(stream)

        return limited

    async def request_vote(self, request: VoteRequestProto) -> VoteResponseProto:
        """Answer a candidate."""
        message = self._decode(vote_from_proto, request)
        answer = await self._consensus.ask(self._recognition.check(current_call(), message) or message)
        assert isinstance(answer, VoteResponse)
        return vote_response_to_proto(answer)

    async def append_entries(self, request: AppendEntriesRequestProto) -> AppendEntriesResponseProto:
        """Answer a leader."""
        message = self._decode(append_from_proto, request)
        # A leader of Orbit-RS sends and commits no entries, and does not number its heartbeats as ours does.
        if not (message.entries or message.leader_commit or message.context):
            message = replace(message, keeps_log=False)
        answer = await self._consensus.ask(self._recognition.check(current_call(), message) or message)
        assert isinstance(answer, AppendEntriesResponse)
        return append_response_to_proto(answer)

    def _decode(self, convert: Callable[[Request, str], Decoded], request: Request) -> Decoded:
        try:
            return convert(request, self._node)
        except DecodeError as error:
            raise GRPCError(Status.INVALID_ARGUMENT, str(error)) from error

    async def exchange(self, stream: ServerStream[PeerMessageProto, PeerMessageProto]) -> None:
        """Take in one node's messages until it ends the call, or the server drains."""
        replies = ReplyQueue()
        sender: str | None = None
        asking: str | None = None
        refusal: BaseException | None = None
        self._recognition.limit(stream)
        try:
            async with anyio.create_task_group() as tasks:
                stream.on_drain(tasks.cancel_scope.cancel)
                tasks.start_soon(replies.send_all, stream)
                async for proto in stream:
                    message = message_from_proto(proto, self._node)
                    # Who it is is found out once: one call speaks for one node.
                    if message.sender != sender:
                        if sender is not None:
                            raise DecodeError(f"{sender} speaks for {message.sender} as well")
                        vain = self._recognition.check(stream, message)
                        if vain is not None:
                            replies.put(await self._consensus.ask(vain))
                            continue
                        sender = message.sender
                    # Answers to what the other node asks go back by this call. Answers to what we ask come by one that
                    # we have opened.
                    if asking is None and isinstance(message, _ASKED):
                        asking = message.sender
                        self._consensus.replies.attach(asking, replies)
                    self._consensus.receive(message)
                    if stream.message_size > _LARGE:
                        await checkpoint()
                # The other node has ended its side, and opens another call when it has more to say.
                tasks.cancel_scope.cancel()
        except* DecodeError as errors:
            refusal = GRPCError(Status.INVALID_ARGUMENT, str(errors.exceptions[0]))
        except* OrbitError:
            pass  # the other end, or the connection, is gone
        except* GRPCError as errors:
            refusal = errors.exceptions[0]
        finally:
            if asking is not None:
                self._consensus.replies.detach(asking, replies)
        if refusal is not None:
            raise refusal

    async def install_snapshot(self, requests: AsyncIterator[SnapshotChunkProto]) -> AppendEntriesResponseProto:
        """Take in a snapshot, and answer when it is installed."""
        self._recognition.limit(current_call())
        head = await anext(requests, None)
        if head is None:
            raise GRPCError(Status.INVALID_ARGUMENT, "the snapshot has no first piece")
        message = self._decode(snapshot_from_proto, head)
        self._recognition.check(current_call(), message)
        consensus = self._consensus
        with consensus.snapshots.turn():
            # One of an old term is refused, whatever is in it, and so is a part of it.
            wanted = partial(_is_current, consensus, message.term)
            data = await consensus.snapshots.take(head, requests, wanted)
            snapshot = replace(message.snapshot, data=data)
            answer = await consensus.ask(replace(message, snapshot=snapshot), size=data.size)
        assert isinstance(answer, AppendEntriesResponse)
        return append_response_to_proto(answer)


_EXPOSED: Final = "Raft believes whoever has read what its nodes send each other, and a new node believes everybody"


def _is_current(consensus: RaftConsensus, term: int) -> bool:
    return consensus.get_current_term() <= term


async def start_raft_server(
    consensus: RaftConsensus,
    address: str,
    *,
    services: Collection[Any] = (),
    config: TransportConfig | None = None,
    settings: ServerSettings | None = None,
    tls: TlsConfig | None = None,
    interceptors: Sequence[Interceptor[ServerStream[Any, Any]]] = (),
    task_status: TaskStatus[list[str]] = anyio.TASK_STATUS_IGNORED,
) -> None:
    """Serve other nodes, and ``services`` of your own, on ``address`` until cancelled.

    With ``await task_group.start(start_raft_server, consensus, address)`` the start returns the targets that reach it.
    ``config`` is that of the nodes' transports: the server takes messages as large as they send, and their pings.
    ``settings`` say everything themselves; :class:`ConfigurationError` for both. With neither, the server agrees with
    transports that have no config either. ``tls`` and ``interceptors`` are those of :class:`~orbit_net.server.Server`;
    with ``TlsConfig(client_verification="required")`` nobody gets in who has no certificate. Where the consensus has a
    ``security``, the server takes ``tls`` from there, and checks the secret of the other nodes.
    """
    if config is not None:
        if settings is not None:
            raise ConfigurationError("give a config or settings, not both: ServerSettings.matching(config) makes some")
        settings = ServerSettings.matching(config)
    security = consensus.recognition.security
    if security is not None and security.secret is not None and security.service not in services:
        services = [security.service, *services]
    server = Server(
        [RaftService(consensus), *services], settings=settings, tls=tls_of(security, tls), interceptors=interceptors
    )
    async with server:
        await server.serve(address, task_status=task_status)
