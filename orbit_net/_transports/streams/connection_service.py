"""The gRPC service ``orbit.shared.ConnectionService``: reports a node's ID and streams actor invocations.

Further rules of the service:

- It accepts any ``target`` in a request, because Orbit-RS's clients send the placeholder ``default:server``. It ignores
  responses to pushed messages.
- In a drain, the stream of an actor node ends with OK, and that node resends what was not read.
- The more results are unread, the sooner they are replaced by errors. At 1 GiB that affects all clients. A lower
  ``max_in_flight`` or ``max_message`` uses less memory.
- It logs a warning when requests have waited for 30 s behind callbacks that do not end.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from functools import partial
from inspect import isawaitable
from math import inf
from types import CoroutineType
from typing import TYPE_CHECKING, Any, Final

from grpclib.const import Status
from grpclib.exceptions import GRPCError

from orbit_net._base.aio.backend import current_backend
from orbit_net._base.aio.short_tasks import ShortTasks
from orbit_net._base.aio.tasks import TaskOwner
from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._base.log.rate_limit import OUTAGE, LogRateLimiter
from orbit_net._base.observe.actors import CallbackFields
from orbit_net._base.observe.topics import observed
from orbit_net._base.public import set_module
from orbit_net._base.validation import instance, invalid_argument, whole
from orbit_net._rpc.server.own_server import require_own_server
from orbit_net._transports.common.auth.member_gate import MemberGate
from orbit_net._transports.streams.arguments import unwrapped
from orbit_net._transports.streams.callbacks import Callbacks
from orbit_net._transports.streams.failure import failure_of, is_declared
from orbit_net._transports.streams.guarantees import check_needs_no_state
from orbit_net._transports.streams.handshake import BATCH_FORMAT, BATCHES, DRAINED, INTRODUCES
from orbit_net._transports.streams.invocation_report import InvocationReport
from orbit_net._transports.streams.memory_quota import MOST_UNANSWERED, Budget
from orbit_net._transports.streams.session import Session
from orbit_net._transports.streams.wire_message import DecodedMessage
from orbit_net.errors import ConfigurationError
from orbit_net.model import (
    Failure,
    InfoRequest,
    InfoResponse,
    Invocation,
    InvocationConverter,
    InvocationFailure,
    InvocationValue,
    NodeId,
    NodeIdConverter,
)
from orbit_net.proto.orbit.shared import ConnectionInfoRequestProto, ConnectionInfoResponseProto, InvocationRequestProto
from orbit_net.proto.orbit.shared.services import ConnectionServiceBase
from orbit_net.security import ClusterSecurity
from orbit_net.server import current_call

if TYPE_CHECKING:
    from orbit_net._base.observe.topics import Audience
    from orbit_net._rpc.transport.timers import Timers
    from orbit_net._transports.streams.inbound_request import Received
    from orbit_net._transports.streams.session import Receive
    from orbit_net._transports.streams.wire_message import WireMessage
    from orbit_net.proto.orbit.shared import MessageProto, ReachQueryProto, ReachReportProto
    from orbit_net.server import ServerStream

    ReportReach = Callable[[ServerStream[Any, Any], NodeId, ReachQueryProto], ReachReportProto | None]

    Start = Callable[[WireMessage, Invocation, Received], None]

Invoke = Callable[[InvocationRequestProto], Awaitable[str]]
"""A function that runs one invocation and returns its result as JSON, or raises :class:`InvocationFailed`."""

_log = logging.getLogger("orbit_net.messaging")

_EXPOSED: Final = "they may invoke any actor"

_LATE: Final = Failure("the caller's deadline expired before the method started")
_MAX_REPORTED_METHOD: Final = 256
"""Characters of a method's name that observers get. The peer chooses it, and metrics keep it as a label."""
_TRACE_HEADERS: Final = frozenset({"traceparent", "tracestate", "baggage"})
"""W3C's headers. Observers get no other metadata, which may hold credentials."""

_handled_message: Final[ContextVar[WireMessage | None]] = ContextVar("orbit_net_message", default=None)


def current_message() -> MessageProto:
    """Return the message that the ``invoke`` callback of an :class:`OrbitConnectionService` is handling.

    Its ``source``, ``target`` and ``attempts`` are what the peer has sent. Orbit-RS's clients send no source, and the
    placeholder ``default:server`` as the target. Raises :class:`ConfigurationError` outside such a callback and the
    tasks that it starts.
    """
    message = _handled_message.get()
    if message is None:
        raise ConfigurationError("current_message() can be called only inside the invoke callback of a stream")
    return message.to_proto()


@set_module("orbit_net.actors")
class OrbitConnectionService(ConnectionServiceBase):
    """The gRPC service that receives streams of actor invocations from other nodes, and reports this node's ID.

    Each invocation is passed to ``invoke``. Invocations run concurrently and are answered in any order, by
    ``message_id``. An unexpected exception is logged, and the caller gets only its type; KeyboardInterrupt and
    SystemExit propagate. The ``service`` of an :class:`~orbit_net.actors.ActorNode` is a subclass that also forwards
    invocations to other nodes.

    In ``invoke``, :func:`current_message` returns the whole message. :func:`~orbit_net.server.current_call` returns the
    peer's stream, on which any task may send a ``MessageProto`` of its own.

    Args:
        node_id: This node's ID.
        invoke: Runs one invocation. A plain function runs on the event loop, so it must not block.
        max_in_flight: Maximum concurrent invocations per stream. Beyond it, reading pauses (backpressure).
        max_message: Maximum bytes of a result in UTF-8; a request may have 64 KiB more. The default is below gRPC's
            usual 4 MiB, since an oversized message would end the whole stream.
        max_unanswered: Memory limit in bytes for the unanswered invocations of all peers together. Results that wait
            for their reader are counted separately.
        security: Authenticates nodes and authorizes invocations.
    """

    _runs_users_code = True
    """Whether an invocation's task runs a callback, which is then cancelled by ``ServerSettings.cancellation``."""

    _takes_batches = False
    """Whether a link may send its invocations in batches."""

    def __init__(
        self,
        node_id: NodeId,
        invoke: Invoke | Callable[[InvocationRequestProto], str],
        *,
        max_in_flight: int = 256,
        max_message: int = 4_000_000,
        max_unanswered: int = MOST_UNANSWERED,
        security: ClusterSecurity | None = None,
    ) -> None:
        if not isinstance(node_id, NodeId):
            raise invalid_argument("node_id", node_id, 'a NodeId, such as NodeId("a")')
        instance("security", security, ClusterSecurity)
        whole("max_unanswered", max_unanswered, 1)
        self._cluster_tls = security and security.tls
        self.exposed = None if security is not None else _EXPOSED
        """The warning that a server logs if unauthenticated peers can reach this service, or None."""
        self._node_id = node_id
        self._invoke = invoke
        self._gate = MemberGate(node_id, None, security)  # without a member list, all peers are clients
        self._routes = False
        self._budget = Budget(max_unanswered)
        self._max_in_flight = max_in_flight
        self._max_message = max_message
        self._drop_warnings = LogRateLimiter(OUTAGE)
        self._pause_warnings = LogRateLimiter(OUTAGE)
        self._sessions: dict[Session, None] = {}  # an ordered set
        self._finishing = False

    async def get_connection_info(self, request: ConnectionInfoRequestProto) -> ConnectionInfoResponseProto:
        """Return this node's ID."""
        return ConnectionInfoResponseProto(node_id=NodeIdConverter.to_proto(self._node_id))

    async def open_stream(self, stream: ServerStream[MessageProto, MessageProto]) -> None:
        """Serve a peer's stream of actor invocations until the peer half-closes it and all are answered."""
        # Do not wait before the headers are sent: a subclass may have given the stream to a task that pushes messages.
        require_own_server(stream)
        current_task = current_backend().asyncio_task
        callbacks = None
        settings = stream._call_state.context.settings
        if settings.cancellation == "once" and current_task is not None and self._runs_users_code:
            callbacks = Callbacks(current_task, settings.cleanup_timeout)
        async with TaskOwner("a stream") as tasks:
            start: Callable[..., None] = tasks.start_soon
            if callbacks is not None:
                start = partial(tasks.start_soon, callbacks.run)
            elif current_task is None:  # trio
                start = ShortTasks(tasks).start_soon
            start_invocation = self._starter(start)

            def receive(message: WireMessage, received: Received) -> None:
                if isinstance(message.content, Invocation):
                    start_invocation(message, message.content, received)
                else:
                    answer_about(self._node_id, message, received)

            try:
                await self._serve(stream, receive)
            finally:
                if callbacks is not None:
                    callbacks.cancel()

    def _starter(self, start: Callable[..., None]) -> Start:
        """Return the function that runs each invocation of one stream, in tasks from ``start``."""
        return partial(start, self._run)

    async def _serve(self, stream: ServerStream[MessageProto, MessageProto], receive: Receive) -> None:
        require_own_server(stream)
        session = Session(
            self._node_id,
            stream,
            receive,
            gate=self._gate,
            budget=self._budget,
            routes=self._routes,
            takes_batches=self._takes_batches,
            limit=self._max_in_flight,
            max_message=self._max_message,
            drop_warnings=self._drop_warnings,
            pause_warnings=self._pause_warnings,
        )
        stream.on_drain(session.finish)
        # Some clients, such as tonic's, wait for the response headers before they send their first message.
        await stream.send_initial_metadata(metadata=None if stream.headers_sent else self._headers(session))
        if self._finishing:
            session.finish()
        self._sessions[session] = None
        try:
            is_complete = await session.run()
        finally:
            self._sessions.pop(session, None)
        # Set this only after a clean finish: it assures the peer that its unanswered requests have not run.
        stream.trailing_metadata = self._trailers()
        if not is_complete:
            text = f"the node {self._node_id} is shutting down; the requests without a response have not run"
            raise GRPCError(Status.UNAVAILABLE, text)

    def _headers(self, session: Session) -> dict[str, str]:
        headers = {DRAINED: INTRODUCES}
        if session.takes_batches:
            headers[BATCHES] = BATCH_FORMAT
        return headers

    def _trailers(self) -> dict[str, str]:
        return {DRAINED: "drained"}

    def finish(self) -> None:
        """Start a graceful shutdown of all current and future streams of actor invocations. Does not wait.

        Each stream ends once its accepted invocations are answered. Invocations that arrive meanwhile do not run:
        they are rejected, or the stream ends with UNAVAILABLE. Its trailer ``orbit-stream: drained`` confirms that no
        invocation without a response has run.
        """
        self._finishing = True
        for session in list(self._sessions):
            session.finish()

    async def _run(self, message: WireMessage, invocation: Invocation, received: Received) -> None:
        if received.is_withdrawn:
            received.answer(None)
            return
        timer = None
        if received.until < inf:
            if received.session.now() >= received.until:
                received.answer(_LATE)
                return
            if not received.session.is_link:  # a link has its own timers
                timer = _timers().add(received.until, received)
        _handled_message.set(message)
        audience = observed.actors
        report = None if audience is None else start_report(audience, invocation, is_link=received.session.is_link)
        outcome = "failure"
        try:
            if type(invocation) is not Invocation:  # hot path
                check_needs_no_state(invocation)
            if invocation.wrapped:
                invocation = unwrapped(invocation)
            if type(message) is DecodedMessage:
                request = message.request_with(invocation.arguments)
            else:
                request = InvocationConverter.to_proto(invocation)
            value: object = self._invoke(request)
            if type(value) is CoroutineType or isawaitable(value):  # hot path: the first test saves a call
                value = await value
            if not isinstance(value, str):
                raise TypeError(
                    f"the invoke callback must return the actor's result as a JSON str, not {type(value).__name__}"
                )
            received.answer(InvocationValue(value))
            outcome = "value"
        except BaseException as error:  # noqa: BLE001 - an actor may raise anything
            reraise_fatal(error)
            if not is_declared(error):
                _log.error("the invocation of %s failed", invocation.method, exc_info=True)
            received.answer(failure_of("the invocation", error))
        finally:
            if timer is not None:
                _timers().cancel(timer)
            if report is not None:
                report.end(outcome)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} of {self._node_id}, {len(self._sessions)} streams>"


def _timers() -> Timers:
    return current_call()._call_state.context.timers


def start_report(audience: Audience, invocation: Invocation, *, is_link: bool) -> InvocationReport:
    """Report an invocation to the observers, which continue its trace in this task.

    An invocation without trace context has that of its stream, unless the stream is a link, which many callers share.
    """
    fields = CallbackFields(invocation.context)
    if not (fields or is_link):
        metadata = current_call().metadata
        fields += [(key, value) for key, value in metadata.items() if key in _TRACE_HEADERS and isinstance(value, str)]
    return InvocationReport(audience, "server", invocation.reference, invocation.method[:_MAX_REPORTED_METHOD], fields)


def answer_about(node_id: NodeId, message: WireMessage, received: Received) -> None:
    """Respond to a message that is not an invocation: an info request gets the node ID, and a response is ignored."""
    if isinstance(message.content, InfoRequest):
        received.answer(InfoResponse(node_id))
        return
    if not isinstance(message.content, (Failure, InfoResponse, InvocationFailure, InvocationValue)):
        received.answer(Failure("unsupported message type"))
        return
    _log.debug("%s ignored a response on an actor invocation stream: it matches no request", node_id)
    received.answer(None)
