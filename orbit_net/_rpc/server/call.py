"""One call of a server, in the shape of grpclib's server stream."""

from __future__ import annotations

import logging
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import replace
from functools import cache
from typing import TYPE_CHECKING, Any, Final, Generic, Self, TypeVar, cast

import anyio
import anyio.lowlevel
from grpclib.exceptions import GRPCError
from grpclib.metadata import Deadline

from orbit_net._base.aio.user_errors import let_through
from orbit_net._base.observe.topics import observed, stopwatch
from orbit_net._base.public import set_module
from orbit_net._base.validation import remaining
from orbit_net._rpc.codec.codec import decode_failure
from orbit_net._rpc.deadline import inherited_deadline
from orbit_net._rpc.http2.compression import decompress
from orbit_net._rpc.http2.deframer import CompressedMessage, MessageError
from orbit_net._rpc.server.request import metadata_of
from orbit_net._rpc.server.response_writer import ResponseWriter
from orbit_net.errors import CodecError, LocalProtocolError
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from types import TracebackType

    from anyio import CancelScope
    from grpclib.const import Handler

    from orbit_net._rpc.http2.metadata import Metadata
    from orbit_net._rpc.server.call_report import Arrival, ServerReport
    from orbit_net._rpc.server.request import RequestHead
    from orbit_net._rpc.server.server_context import ServerContext
    from orbit_net._rpc.transport.socket import Peer
    from orbit_net._rpc.transport.stream import Stream
    from orbit_net._rpc.transport.timers import Timer
    from orbit_net._rpc.transport.writer import Writer


Request = TypeVar("Request")
Reply = TypeVar("Reply")

_log = logging.getLogger("orbit_net.server")

_EARLY: Final = " when {}; choose before that, or serve with ServerSettings(response_headers='first-reply')"
_ASKED: Final = _EARLY.format("its handler first asked for a request")
_CALLED: Final = _EARLY.format("its handler was called")

_current: ContextVar[ServerStream[Any, Any]] = ContextVar("orbit_net_call")


def current_call() -> ServerStream[Any, Any]:
    """Return the call that this task handles; raises :class:`LocalProtocolError` outside a handler."""
    try:
        return _current.get()
    except LookupError:
        raise LocalProtocolError("no call is being handled here") from None


@contextmanager
def outside_stream_limit(call: ServerStream[Any, Any]) -> Iterator[None]:
    """Exempt a long-lived call from ``max_concurrent_streams``, for clients that use one connection for everything."""
    connection = call._stream.connection  # noqa: SLF001

    def exempt(change: int) -> None:
        connection.wire.state.exempt(change)
        if connection.wire.wants_write:
            connection.wake_writer()

    exempt(1)
    try:
        yield
    finally:
        exempt(-1)


@set_module("orbit_net.server")
class ServerStream(ResponseWriter[Reply], Generic[Request, Reply]):
    """One call being handled: receives messages of one type and sends messages of another.

    The handler's scope is cancelled when the client cancels, disconnects, or the deadline passes. One task may receive
    while others send. :meth:`recv_message` raises :class:`grpclib.GRPCError` for a request that breaks the protocol;
    let it escape, and the client gets its status.
    """

    _tells = False
    """Whether the handler wants to hear of a drain: of the class, for few do."""
    _limit: int | None = None
    _metadata: Metadata | None = None
    _timer: Timer | None = None
    _until: float | None = None
    _received = 0
    _handled = False
    _arrival: Arrival | None = None
    _report: ServerReport | None = None
    scope: CancelScope | None = None
    cancelled = False
    message_size = 0
    """Bytes of the message that was received last, without its compression."""

    def __init__(self, context: ServerContext, stream: Stream, head: RequestHead) -> None:
        handler = cast("Handler", head.handler)
        self._client_streaming, server_streaming = handler.cardinality._value_
        super().__init__(context, stream, head, handler.reply_type, server_streaming=server_streaming)
        self._handler = handler
        self._request_type: type[Request] = handler.request_type
        stream.on_failure = self._failed
        block = stream.headers
        if block is not None and block.timeout is not None:
            self._until = context.timers.now() + block.timeout
            self._timer = context.timers.add(self._until, self)
        audience = observed.calls
        if audience is not None:
            self._arrival = audience, stopwatch.now()

    @property
    def metadata(self) -> Metadata:
        """The client's metadata: text values, and bytes under keys that end in ``-bin``."""
        if self._metadata is None:
            assert self._stream.headers is not None
            self._metadata = metadata_of(self._stream.headers).copy()
        return self._metadata

    @property
    def deadline(self) -> Deadline | None:
        """When the client stops waiting, or None. Calls made inside the handler inherit it.

        It can be brought forward, not put off: the call ends at the earlier of the two.
        """
        if self._until is None:
            return None
        return Deadline.from_timeout(max(0.0, self._until - anyio.current_time()))

    @deadline.setter
    def deadline(self, deadline: Deadline) -> None:
        until = anyio.current_time() + remaining(deadline)
        # A handler may shorten its time and not lengthen it: the client stops waiting when it has said.
        if self._until is not None and self._until <= until:
            return
        if self._timer is not None:
            self._context.timers.cancel(self._timer)
        self._until = until
        self._timer = self._context.timers.add(until, self)
        inherited_deadline.set(until)

    @property
    def writer(self) -> Writer:
        """What writes the bytes of its connection."""
        return self._stream.connection.writer

    @property
    def headers_sent(self) -> bool:
        """Whether the response headers have been sent, with the initial metadata."""
        return self._headers_sent

    @property
    def user_agent(self) -> str | None:
        """What the client says that it is."""
        return self._head.user_agent

    @property
    def peer(self) -> Peer:
        """The other end of the connection."""
        return self._stream.connection.peer

    def identify_peer(self, identity: Any) -> None:
        """Have the :attr:`peer` of this and every later call of the connection be known by what it has proved."""
        connection = self._stream.connection
        connection.peer = replace(connection.peer, identity=identity)

    @property
    def previous_attempts(self) -> int:
        """How often the client has tried this call before (gRFC A6); 0 for its first attempt."""
        return self._head.previous_attempts

    @property
    def draining(self) -> bool:
        """Whether the server finishes its calls, and takes no more."""
        return self._context.departure.begun

    def on_drain(self, notify: Callable[[], None]) -> None:
        """Call ``notify()`` when the server begins to drain, or at once if it does already. It must not block.

        It is for a stream without an end of its own, such as a watch: the drain waits for every call, and then cuts
        off. The last one given counts.
        """
        self._tells = True
        self._context.departure.add(self, notify)

    def limit_messages(self, size: int) -> None:
        """Take messages of at most ``size`` bytes, inflated, where the server's settings allow larger ones.

        A larger one ends the call with RESOURCE_EXHAUSTED, and no more of it is kept. Raises :class:`grpclib.GRPCError`
        when one is on its way already.
        """
        self._limit = size
        if not self._stream.limit_messages(size):
            raise GRPCError(Status.RESOURCE_EXHAUSTED, f"a message is larger than the limit of {size} bytes")

    def retype(self, message_type: type[Any]) -> bool:
        """Do :meth:`~orbit_net.interceptor.Hooked._retype`."""
        return self._retype(message_type, self._context.codec, self._context.listeners)

    async def recv_message(self) -> Request | None:
        """Return the next message, or None when the client has ended the request.

        A unary request is whole when this returns: one message, then the end. With the first one of a stream asked for,
        the response headers leave, unless :class:`ServerSettings` says otherwise.
        """
        stream = self._stream
        if not self._client_streaming:
            if self._received:
                return None
            # A unary request is not whole with its message: a client that sends a second one has broken the method's
            # shape, and the handler must not have begun by then (gRPC: UNIMPLEMENTED for a cardinality violation).
            while not stream.ended and stream.failure is None:
                await stream.arrival()
            if stream.ended and len(stream.inbox) != 1:
                text = f"{self.method} takes one message, and the request had {len(stream.inbox)}"
                raise GRPCError(Status.UNIMPLEMENTED, text)
        elif not self._headers_sent and self._context.settings.response_headers == "first-request":
            await self._open_response(_ASKED)
        data = await stream.receive()
        if data is None:
            if stream.failure is not None:
                await anyio.lowlevel.checkpoint()  # the handler is being cancelled: let it see that, and not an error
                raise GRPCError(stream.failure.status, stream.failure.message)
            return None
        self._received += 1
        if type(data) is CompressedMessage:
            data = self._decompress(data)
        self.message_size = len(data)
        try:
            message: Request = self._context.codec.decode(data, self._request_type)
        except CodecError as error:
            raise GRPCError(*decode_failure("the request message", error)) from error
        if self._context.listeners:
            (message,) = await self._context.dispatch.recv_message(message)
        if self._hooks is not None:
            message = await self._hooks.received(message)
        return message

    async def _open_response(self, early: str) -> None:
        """Send the headers before there is a message: a client may wait for them before it sends its own."""
        # Whether a message is there already or not: else a handler's late metadata would fail now and then.
        if not (self._trailers_sent or self._stream.failure is not None):
            self._early = early
            if self._context.listeners:
                await self._show_headers()
            else:
                self._send_headers()

    def _decompress(self, data: bytes) -> bytes:
        """Inflate a message here, where the handler takes it, and not where the connection is read."""
        settings = self._context.settings
        limit = settings.receive_limit if self._limit is None else min(settings.receive_limit, self._limit)
        try:
            message = decompress(data, self._head.encoding, settings.accept_compression, limit)
        except MessageError as error:
            raise GRPCError(error.status, error.explain(limit, settings.receive_limit, client=False)) from None
        if self._report is not None:
            self._report.on_inflated(len(message))
        return message

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Request:
        message = await self.recv_message()
        if message is None:
            raise StopAsyncIteration
        return message

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool:
        """Answer with what came of the block, as grpclib's stream does; exceptions end here, cancellation does not."""
        if isinstance(error, Exception):
            await self._answer_failure(error)
        elif error is None and not self._answered:
            await self._answer()
        return isinstance(error, Exception)

    async def run(self) -> None:
        """Run the handler and answer with what came of it.

        Raises what :mod:`orbit_net._base.aio.user_errors` lets through; and a cancellation that is not ours, after
        answering: it
        may be the event loop's, which wants this task to end.
        """
        _current.set(self)
        if self._until is not None:
            inherited_deadline.set(self._until)
        if self._arrival is not None:
            arrival, self._arrival = self._arrival, None
            report = _reports()(arrival, self._head, self._stream)
            if report.observers:
                self._report = report
        try:
            if self._context.chain is None:
                await self.handle()
            else:
                await self._context.chain(self)
            if not self._answered:
                await self._answer()
        except BaseException as error:
            late = self._answered
            if late:
                self._log_late(error)
            # A KeyboardInterrupt ends the program, and is no answer of the
            # handler's: :meth:`close` says UNAVAILABLE then.
            let_through(error)
            if not late:
                await self._answer_failure(error)
            if isinstance(error, anyio.get_cancelled_exc_class()):
                raise

    async def handle(self) -> None:
        """Run the handler: what the chain of interceptors ends in. Raises what the handler raises."""
        if self._handled:
            raise LocalProtocolError(f"an interceptor of {self.method} went on twice")
        self._handled = True
        func = self._handler.func
        if self._context.listeners:
            func = await self._dispatch_request(func)
        # After the interceptors and listeners: what they refuse is answered in trailers alone.
        if self._context.settings.response_headers == "at-once" and (self._client_streaming or self._server_streaming):
            await self._open_response(_CALLED)
        await func(self)

    async def _dispatch_request(self, func: Any) -> Any:
        self._metadata, func = await self._context.dispatch.recv_request(
            self.metadata,
            func,
            method_name=self.method,
            deadline=self.deadline,
            content_type=self._head.content_type,
            user_agent=self.user_agent,
            peer=self.peer,
        )
        return func

    def _failed(self) -> None:
        """The stream failed: answer if the connection lives, and stop the handler."""
        failure = self._stream.failure
        # A stream that broke here (a message over the limit) still has a client that waits: it gets the status. One
        # that the client has reset, or whose connection is gone, has nobody.
        if failure is not None and failure.error_code is None and not self._stream.connection.closed:
            self._try_trailers(failure.status, failure.message)
        self._cancel_handler()

    def expire(self) -> None:
        """The deadline passed: tell the client and stop the handler."""
        # Before the handler is cancelled: what that does in its cleanup must not delay the answer (gRPC core concepts,
        # deadlines). The client's own timer runs too, and may be first.
        self._try_trailers(Status.DEADLINE_EXCEEDED, "Deadline exceeded")
        self._cancel_handler()

    def _cancel_handler(self) -> None:
        self.cancelled = True
        if self.scope is not None:
            self.scope.cancel()

    def close(self) -> None:
        """The handler has ended, however: give the stream back."""
        if self._timer is not None:
            self._context.timers.cancel(self._timer)
        if self._tells:
            self._context.departure.remove(self)
        self._stream.on_failure = None
        if not self._answered:  # what a handler ends with is answered, unless it is the program's or the server's end
            self._try_trailers(Status.UNAVAILABLE, "the server is shutting down")
        try:
            if self._hooks is not None:
                self._hooks.ended(*self._ending())
        finally:
            self._stream.release()
            if self._report is not None:
                self._report.end(*(self._status or self._ending()))
            elif self._arrival is not None:  # it has not come to its handler
                _reports().tell_refusal(self._arrival, self._head, self._stream, *self._ending())

    def _ending(self) -> tuple[Status, str | None]:
        """Return the status that was sent; without one, why there is nobody to send it to."""
        if self._status is not None:
            return self._status
        failure = self._stream.failure
        if failure is not None:
            return failure.status, failure.message
        return Status.CANCELLED, "the call was reset by its handler"

    def __repr__(self) -> str:
        state = "answered" if self._trailers_sent else "cancelled" if self.cancelled else "open"
        return f"<ServerStream {self.method} {state}, {self._received} received, {self._sent} sent>"


@cache
def _reports() -> type[ServerReport]:
    """Load what tells observers, once; most programs have none."""
    from orbit_net._rpc.server.call_report import ServerReport  # noqa: PLC0415 - the reason is above

    return ServerReport
