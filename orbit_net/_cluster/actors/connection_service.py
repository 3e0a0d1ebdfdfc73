"""``orbit.shared.ConnectionService``: a node's identity, and the stream that carries actor invocations."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Final

from orbit_net._base.aio.tasks import TaskOwner
from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._base.public import set_module
from orbit_net._base.validation import instance, whole
from orbit_net._cluster.actors.actor_type import unwrapped
from orbit_net._cluster.actors.failure import failure_of, refusal
from orbit_net._cluster.actors.handshake import DRAINED, INTRODUCES
from orbit_net._cluster.actors.memory_quota import MOST_UNANSWERED, Budget
from orbit_net._cluster.actors.session import Session
from orbit_net.errors import InvocationFailed
from orbit_net.model import (
    Failure,
    InfoRequest,
    InfoResponse,
    Invocation,
    InvocationConverter,
    InvocationFailure,
    InvocationValue,
    NodeIdConverter,
)
from orbit_net.proto.orbit.shared import ConnectionInfoRequestProto, ConnectionInfoResponseProto, InvocationRequestProto
from orbit_net.proto.orbit.shared.services import ConnectionServiceBase
from orbit_net.security import ClusterSecurity, MemberGate

if TYPE_CHECKING:
    from orbit_net._cluster.actors.inbound_request import Received
    from orbit_net._cluster.actors.session import Receive
    from orbit_net._cluster.actors.wire_message import WireMessage
    from orbit_net.model import NodeId
    from orbit_net.proto.orbit.shared import MessageProto
    from orbit_net.server import ServerStream


Invoke = Callable[[InvocationRequestProto], Awaitable[str]]
"""Runs one invocation and returns its value as JSON; raises :class:`InvocationFailed` to say why it has none."""

_log = logging.getLogger("orbit_net.messaging")

_EXPOSED: Final = "they may invoke any actor"


@set_module("orbit_net.messaging")
class OrbitConnectionService(ConnectionServiceBase):
    """Answers who this node is, and hands each invocation of a stream to ``invoke``.

    Invocations of one stream run side by side, ``max_in_flight`` at the most; above that the stream is not read, so the
    peer's window closes. Each is answered under its ``message_id``, in whatever order they end: with the value, if it
    has at most ``max_message`` bytes (under gRPC's usual 4 MiB, for a larger one would end the stream at the asking
    node), or with ``invocation_response_error``. Whatever else ``invoke`` raises is logged and ends that invocation,
    and only its type is told; KeyboardInterrupt and SystemExit leave the server's block. An
    :class:`~orbit_net.messaging.ActorNode` has one of these as its ``service``, which routes as well.

    ``max_message`` is the limit of an invocation's arguments as well; with its answer, each counts among the
    ``max_unanswered`` bytes that all peers together may ask at once (:class:`Budget`).
    ``security`` says who may invoke what, and whose names are believed.
    """

    def __init__(
        self,
        node_id: NodeId,
        invoke: Invoke,
        *,
        max_in_flight: int = 256,
        max_message: int = 4_000_000,
        max_unanswered: int = MOST_UNANSWERED,
        security: ClusterSecurity | None = None,
    ) -> None:
        instance("security", security, ClusterSecurity)
        whole("max_unanswered", max_unanswered, 1)
        self.exposed = None if security is not None else _EXPOSED
        """What strangers may do, for the warning of a server that they reach; None where somebody has said it."""
        self._node_id = node_id
        self._invoke = invoke
        self._gate = MemberGate(node_id, self._knows, security)
        self._routes = False
        self._budget = Budget(max_unanswered)
        self._max_in_flight = max_in_flight
        self._max_message = max_message
        self._sessions: dict[Session, None] = {}  # a set that keeps the order
        self._finishing = False

    def _knows(self, node_id: NodeId) -> bool:
        # Whoever invokes by itself has no list of nodes, and treats all alike.
        return False

    async def get_connection_info(self, request: ConnectionInfoRequestProto) -> ConnectionInfoResponseProto:
        """Answer with this node's id."""
        return ConnectionInfoResponseProto(node_id=NodeIdConverter.to_proto(self._node_id))

    async def open_stream(self, stream: ServerStream[MessageProto, MessageProto]) -> None:
        """Serve one peer until it ends its side and everything is answered."""
        async with TaskOwner("a stream") as tasks:

            def receive(message: WireMessage, received: Received) -> None:
                if isinstance(message.content, Invocation):
                    tasks.start_soon(self._run, message.content, received)
                else:
                    answer_about(self._node_id, message, received)

            await self._serve(stream, receive)

    async def _serve(self, stream: ServerStream[MessageProto, MessageProto], receive: Receive) -> None:
        session = Session(
            self._node_id,
            stream,
            receive,
            gate=self._gate,
            budget=self._budget,
            routes=self._routes,
            limit=self._max_in_flight,
            max_message=self._max_message,
        )
        stream.on_drain(session.finish)
        # A peer that opens first and sends later waits for the headers before its first message: tonic's clients do.
        await stream.send_initial_metadata(metadata=None if stream.headers_sent else {DRAINED: INTRODUCES})
        if self._finishing:
            session.finish()
        self._sessions[session] = None
        try:
            await session.run()
            # Only now: a connection that is closed under the stream has trailers too, and they must not say that what
            # was not answered was never read.
            stream.trailing_metadata = {DRAINED: "drained"}
        finally:
            self._sessions.pop(session, None)

    def finish(self) -> None:
        """Have every stream, and those still to come, end once what was read is answered. Does not wait.

        What a peer sends from now on is not carried out: it is refused while answers are owed, and of the rest, which
        is not read, a trailer says so.
        """
        self._finishing = True
        for session in list(self._sessions):
            session.finish()

    async def _run(self, invocation: Invocation, received: Received) -> None:
        try:
            if invocation.wrapped:
                invocation = unwrapped(invocation)
            value: object = await self._invoke(InvocationConverter.to_proto(invocation))
            if not isinstance(value, str):
                raise TypeError(f"the value of an invocation is JSON in a str, not {type(value).__name__}")
            received.answer(InvocationValue(value))
        except InvocationFailed as error:
            received.answer(refusal(error.reason))
        except BaseException as error:  # noqa: BLE001 - an actor may raise anything
            reraise_fatal(error)
            _log.error("the invocation of %s failed", invocation.method, exc_info=True)
            received.answer(failure_of("the invocation", error))

    def __repr__(self) -> str:
        return f"<{type(self).__name__} of {self._node_id}, {len(self._sessions)} streams>"


def answer_about(node_id: NodeId, message: WireMessage, received: Received) -> None:
    """Answer a message that is no invocation: who this node is, or nothing where the message is itself an answer."""
    if isinstance(message.content, InfoRequest):
        received.answer(InfoResponse(node_id))
        return
    if not isinstance(message.content, (Failure, InfoResponse, InvocationFailure, InvocationValue)):
        received.answer(Failure("the message cannot be answered"))
        return
    _log.debug("an answer without a question came to %s", node_id)
    received.answer(None)
