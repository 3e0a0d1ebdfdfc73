"""The server side of one call: :class:`ServerStream`, compatible with grpclib's server stream.

This module receives the request and enforces the deadline. :mod:`.responder` sends the response, and :mod:`.runner`
runs the handler.
"""

from __future__ import annotations

from contextlib import contextmanager
from dataclasses import replace
from functools import cache
from typing import TYPE_CHECKING, Any, Generic, Self, TypeVar

import anyio
import anyio.lowlevel
from grpclib.exceptions import GRPCError
from grpclib.metadata import Deadline

from orbit_net._base.observe.topics import observed, stopwatch
from orbit_net._base.public import set_module
from orbit_net._base.validation import remaining
from orbit_net._rpc.call_variables import handled_call, inherited_deadline
from orbit_net._rpc.codec.codec import decode_failure, steps_of
from orbit_net._rpc.codec.generators.expansion import widest
from orbit_net._rpc.codec.meter import SMALL
from orbit_net._rpc.http2.compression import Inflater, decompress_if_small
from orbit_net._rpc.http2.deframer import CompressedMessage, MessageError
from orbit_net._rpc.http2.metadata import RawMetadata
from orbit_net._rpc.reading.lanes import Sender
from orbit_net._rpc.reading.reading import Reading
from orbit_net._rpc.server.request import metadata_of
from orbit_net._rpc.server.responder import Responder
from orbit_net._rpc.server.response import (
    conclude,
    http_template,
)
from orbit_net._rpc.server.runner import HandlerRunner, run_call, run_handler
from orbit_net._rpc.transport.connection import Connection
from orbit_net.errors import CodecError, LocalProtocolError
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator
    from types import TracebackType

    from anyio import CancelScope
    from grpclib.const import Handler

    from orbit_net._rpc.http2.metadata import Metadata
    from orbit_net._rpc.server.call_stats import Arrival, ServerReport
    from orbit_net._rpc.server.context import ServerContext
    from orbit_net._rpc.server.request import Rejection, RequestHead
    from orbit_net._rpc.server.stream import CallStream, Corkable
    from orbit_net._rpc.server.threads import HandlerThread
    from orbit_net._rpc.server.web.http_context import HttpContext
    from orbit_net._rpc.transport.sockets.socket import Peer
    from orbit_net._rpc.transport.timers import Timer

    Router = Callable[["ServerStream[Any, Any]"], Handler | Awaitable[Handler | None] | None]


Request = TypeVar("Request")
Reply = TypeVar("Reply")


def current_call() -> ServerStream[Any, Any]:
    """Return the call that this task or thread handles; raises :class:`LocalProtocolError` outside a handler."""
    call: ServerStream[Any, Any] | None = handled_call.get()
    if call is None:
        raise LocalProtocolError("current_call() was called outside a handler")
    return call


def end_last(call: ServerStream[Any, Any], end: Callable[[], None]) -> None:
    """Like ``call.on_drain(end)``, but only once the server's other calls have ended."""
    if call.draining:
        call.on_drain(end)
    else:
        call._watches_drain = True  # noqa: SLF001
        call._context.drain.last[call] = end  # noqa: SLF001


@contextmanager
def outside_stream_limit(call: ServerStream[Any, Any]) -> Iterator[None]:
    """Exempt a long-lived call from ``max_concurrent_streams``, for clients that use one connection for everything."""
    connection = call._stream.connection  # noqa: SLF001
    if not isinstance(connection, Connection):  # a web client
        yield
        return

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
class ServerStream(Responder[Reply], Generic[Request, Reply]):
    """The server side of one call: receives requests and sends responses.

    The handler is cancelled when the client cancels or disconnects, or the deadline expires. On asyncio that happens
    once by default (``ServerSettings.cancellation``). One task may receive while several send.
    :meth:`recv_message` raises :class:`grpclib.GRPCError` for an invalid request; if the handler does not catch it, the
    client gets that status.

    A blocking handler reads requests with ``for``. In its thread it may also use the metadata, :attr:`peer`,
    :meth:`abort`, :meth:`wait_cancelled` and, for reading, :attr:`deadline`.
    """

    # Class-level defaults: most calls never change them.
    _watches_drain = False
    """Whether :meth:`on_drain` was called."""
    _polls_drain = False
    """Whether :attr:`draining` was read."""
    _limit: int | None = None
    _metadata: Metadata | None = None
    _timer: Timer | None = None
    _deadline: float | None = None
    _received = 0
    _unfinished: bytes | Reading | None = None
    """A request whose hooks were cancelled, or that is being decoded. The next receive continues with it."""
    _arrival: Arrival | None = None
    _thread: HandlerThread | None = None
    _http: HttpContext | None = None
    cancelled = False
    """Whether the client has cancelled or disconnected, or the deadline has expired."""
    message_size = 0
    """Uncompressed size in bytes of the last message received."""

    def __init__(self, context: ServerContext, stream: CallStream, head: RequestHead) -> None:
        handler: Any = head.handler
        self._client_streaming, self._server_streaming = handler.cardinality._value_
        self._context = context
        self._hooks = context.hooks
        self._stream = stream
        self._head = head
        self._compression = head.compression
        self._reply_type: type[Reply] = handler.reply_type
        self._handler = handler
        self._runner = HandlerRunner()
        self._request_type: type[Request] = handler.request_type
        stream.on_failure = self._failed
        context.memory.calls[stream] = self
        block = stream.headers
        if block is not None and block.timeout is not None:
            self._deadline = context.timers.now() + block.timeout
            self._timer = context.timers.add(self._deadline, self)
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
    def raw_metadata(self) -> RawMetadata:
        """The metadata as the client sent it, with ``user-agent`` and ``grpc-`` keys such as ``grpc-trace-bin``."""
        assert self._stream.headers is not None
        return RawMetadata.received(self._stream.headers.fields)

    @property
    def http(self) -> HttpContext:
        """The HTTP request's method, URL and cookies, and the status, headers and cookies of a web response."""
        if self._http is None:
            from orbit_net._rpc.server.web.http_context import HttpContext  # noqa: PLC0415 - few servers need it

            self._http = HttpContext(self._stream)
        return self._http

    @property
    def deadline(self) -> Deadline | None:
        """The call's deadline, or None. Calls made inside the handler inherit it.

        Assigning can shorten it but never extend it.
        """
        if self._deadline is None:
            return None
        if self._thread is not None and not self._thread.on_loop:
            return self._thread.deadline
        return Deadline.from_timeout(max(0.0, self._deadline - anyio.current_time()))

    @deadline.setter
    def deadline(self, deadline: Deadline) -> None:
        expires_at = anyio.current_time() + remaining(deadline)
        if self._deadline is not None and self._deadline <= expires_at:
            return
        if self._timer is not None:
            self._context.timers.cancel(self._timer)
        self._deadline = expires_at
        self._timer = self._context.timers.add(expires_at, self)
        inherited_deadline.set(expires_at)

    @property
    def writer(self) -> Corkable:
        """The object that writes to this call's connection. Not for use by applications."""
        return self._stream.connection.writer

    @property
    def user_agent(self) -> str | None:
        """The client's ``user-agent`` header, or None."""
        return self._head.user_agent

    @property
    def peer(self) -> Peer:
        """The other end of the connection."""
        return self._stream.connection.peer

    def identify_peer(self, identity: Any) -> None:
        """Record the peer's authenticated identity on the connection, as ``peer.identity`` of this and later calls.

        For a web client it applies to this call alone, because a proxy shares its connections between users.
        """
        connection = self._stream.connection
        connection.peer = replace(connection.peer, identity=identity)

    @property
    def previous_attempts(self) -> int:
        """The number of earlier attempts of this call (gRFC A6); 0 for the first."""
        return self._head.previous_attempts

    @property
    def draining(self) -> bool:
        """Whether the server is shutting down gracefully."""
        self._polls_drain = True
        return self._context.drain.started

    def on_drain(self, notify: Callable[[], None]) -> None:
        """Call ``notify()`` when the server starts to drain, or now if it is draining. It must not block.

        Use it to end a long-lived stream such as a watch, which would otherwise hold up the drain until the grace
        period expires. A second callback replaces the first.
        """
        self._watches_drain = True
        self._context.drain.add(self, notify)

    def limit_messages(self, size: int) -> None:
        """Lower this call's limit for received messages to ``size`` bytes, uncompressed.

        A larger message ends the call with RESOURCE_EXHAUSTED and is not buffered. Raises :class:`grpclib.GRPCError` if
        one is already arriving.
        """
        self._limit = size
        if not self._stream.limit_messages(size):
            raise _too_large(size)

    def retype(self, message_type: type[Any]) -> bool:
        """Use ``message_type``, which must have the same protobuf encoding, for this call's messages.

        Return False and change nothing if an interceptor, a grpclib event listener or a custom codec sees the messages
        and so may rely on their class. Not for use by applications.
        """
        return self._retype(message_type, self._context.codec)

    def _use_bytes(self) -> None:
        """Exchange serialized messages, and send no headers before the first response."""
        self._context = self._context.raw

    # --- blocking handlers ---

    def wait_cancelled(self, timeout: float | None = None) -> bool:
        """In a blocking handler, wait until the call is cancelled. Return False if ``timeout`` seconds pass first."""
        return self._blocking().wait_ended(timeout)

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Request:
        message = self._blocking().receive(self.recv_message)
        if message is None:
            raise StopIteration
        return message

    def _blocking(self) -> HandlerThread:
        if self._thread is None:
            raise TypeError(f"the handler of {self.method} runs on the event loop: use 'async for', or @blocking")
        return self._thread

    # --- receiving ---

    async def recv_message(self) -> Request | None:
        """Return the next request message, or None when the client has closed its side.

        For a unary request this also waits for the end of the stream. For a streaming request the first call sends the
        response headers, unless ``ServerSettings.response_headers`` is "first-reply".
        """
        if self._client_streaming:
            self._context.timers.check_home("a call")
        stream = self._stream
        if self._unfinished is not None:
            return await self._receive_unfinished(self._unfinished)
        if not self._client_streaming:
            if self._received:
                return None
            # Wait for the end of the stream: a second message is a cardinality violation (UNIMPLEMENTED), and the
            # handler must not have acted on the first.
            is_late = not stream.ended
            was_open = not self._trailers_sent
            while not stream.ended and stream.failure is None:
                if len(stream.inbox) > 1:  # waiting grants credit, so the messages would pile up without limit
                    raise self._wrong_count()
                await stream.arrival()
            if is_late and stream.failure is None:
                await self._runner.wait_with_request(self)
                if was_open and self._trailers_sent:
                    await self._stop_if_failed()
            if stream.ended and len(stream.inbox) != 1:
                raise self._wrong_count()
        elif (
            not self._headers_sent
            and self._context.settings.response_headers == "first-request"
            and not self._head.defers_headers
        ):
            await self._open_response("the handler first read a request")
        received = await stream.receive()
        if received is None:
            if stream.failure is not None:
                await anyio.lowlevel.checkpoint()  # deliver the handler's pending cancellation instead of an error
                raise GRPCError(stream.failure.status, stream.failure.message)
            return None
        self._received += 1
        data = received
        if type(received) is CompressedMessage:
            inflated = self._decompress(received)
            if isinstance(inflated, Inflater):
                return await self._receive_large(self._new_reading(inflated))
            data = inflated
        size = len(data)
        if self._limit is not None and size > self._limit:  # it had arrived before the limit was set
            raise _too_large(self._limit)
        if size > SMALL:
            return await self._receive_large(self._new_reading(data))
        self.message_size = size
        try:
            message: Request = self._context.codec.decode(data, self._request_type)
        except CodecError as error:
            raise self._unreadable(*decode_failure("the request message", error, self._context.codec)) from error
        if size * widest.expansion > self._context.memory.notable:
            self._context.memory.note_small(self._stream, message, size)
        return await self._pass_hooks(message, data) if self._hooks.sees_messages else message

    async def _receive_unfinished(self, request: bytes | Reading) -> Request:
        if isinstance(request, Reading):
            return await self._receive_large(request)
        if len(request) > SMALL:
            return await self._receive_large(self._new_reading(request))
        self._unfinished = None
        return await self._pass_hooks(self._context.codec.decode(request, self._request_type), request)

    def _new_reading(self, data: bytes | Inflater) -> Reading:
        codec, cls = self._context.codec, self._request_type
        on_inflated = None if self._report is None else self._report.on_inflated
        return Reading(
            data,
            lambda whole: codec.decode(whole, cls),
            self._sender(),
            steps=steps_of(codec, cls),
            on_inflated=on_inflated,
        )

    def _sender(self) -> Sender:
        return Sender("essential request" if self._head.is_essential else "request", self.peer.host, self.writer)

    async def _receive_large(self, reading: Reading) -> Request:
        self._unfinished = reading
        try:
            message: Request = await self._finish_reading(reading)
        except MessageError as error:
            raise self._not_inflated(error) from None
        except CodecError as error:
            raise self._unreadable(*decode_failure("the request message", error, self._context.codec)) from error
        finally:
            if reading.has_ended:
                self._unfinished = None
        return await self._pass_hooks(message, reading.data) if self._hooks.sees_messages else message

    async def _finish_reading(self, reading: Reading) -> Any:
        """Return the message of ``reading``, within the server's budget of memory."""
        claim = self._context.memory.claim_of(self._stream)
        claim.is_reading = True
        message = None
        try:
            message = await reading.finish(claim)
        finally:
            claim.is_reading = False
            if reading.has_ended and not claim.is_closed:
                self.message_size = len(reading.data)
                self._context.memory.settle(claim, message, self.message_size, reading.memory)
        return message

    def _wrong_count(self) -> GRPCError:
        text = f"{self.method} takes one message, and the request had {len(self._stream.inbox)}"
        return GRPCError(Status.UNIMPLEMENTED, text)

    async def _pass_hooks(self, message: Request, data: bytes) -> Request:
        was_open = not self._trailers_sent  # a handler may send its status first, and read afterwards
        try:
            message = await self._hooks.received(message)
        except anyio.get_cancelled_exc_class():
            self._unfinished = data
            raise
        if was_open and self._trailers_sent:  # a hook may have denied the call
            await self._stop_if_failed()
        return message

    def _unreadable(self, status: Status, message: str) -> GRPCError:
        return GRPCError(self._context.malformed if status is Status.INTERNAL else status, message)

    def _decompress(self, data: bytes) -> bytes | Inflater:
        """Decompress a small message in the handler's task, so that the connection's reader is not held up."""
        accepted = self._context.settings.accept_compression
        try:
            message = decompress_if_small(data, self._head.encoding, accepted, self._size_limit(), SMALL)
        except MessageError as error:
            raise self._not_inflated(error) from None
        if isinstance(message, bytes):
            self._context.memory.note(len(message))
            if self._report is not None:
                self._report.on_inflated(len(message))
        return message

    def _size_limit(self) -> int:
        configured = self._context.settings.receive_limit
        return configured if self._limit is None else min(configured, self._limit)

    def _not_inflated(self, error: MessageError) -> GRPCError:
        reason = error.explain(self._size_limit(), self._context.settings.receive_limit, client=False)
        return self._unreadable(error.status, reason)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Request:
        message = await self.recv_message()
        if message is None:
            raise StopAsyncIteration
        return message

    # --- the end ---

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool:
        """End the call when the ``async with`` block exits, as grpclib does: with OK, or an exception's status.

        The exception is suppressed unless it is a cancellation.
        """
        if isinstance(error, Exception):
            await self._finish_with_exception(error)
        elif error is None and not self._finished:
            await self._finish()
        return isinstance(error, Exception)

    run = run_call
    handle = run_handler

    @property
    def scope(self) -> CancelScope | None:
        """The cancel scope of the handler, while it runs. Not for use by applications."""
        return self._runner.scope

    @scope.setter
    def scope(self, scope: CancelScope | None) -> None:
        self._runner.scope = scope

    def _report_start(self) -> None:
        assert self._arrival is not None
        arrival, self._arrival = self._arrival, None
        report = _reports()(arrival, self._head, self._stream, self._context.router)
        if report.observers:
            self._report = report

    def _failed(self) -> None:
        """Handle a stream failure: send its status if possible, and cancel the handler."""
        failure = self._stream.failure
        # After a local failure, such as an oversized message, the client still waits for a status. After a reset or a
        # lost connection it does not.
        if failure is not None and failure.error_code is None and not self._stream.connection.closed:
            self._try_trailers(failure.status, failure.message)
        self._runner.cancel(self)

    def expire(self) -> None:
        """Send DEADLINE_EXCEEDED and cancel the handler. Called by the deadline's timer."""
        # The status first, so that the handler's cleanup cannot delay it.
        self._try_trailers(Status.DEADLINE_EXCEEDED, "Deadline exceeded")
        self._runner.cancel(self)

    def close(self) -> None:
        """Release the stream after the handler has ended. Internal."""
        if self._timer is not None:
            self._context.timers.cancel(self._timer)
        if self._senders is not None:
            self._senders.close()
        if self._variables is not None:
            self._variables = None  # it refers to this call
        if self._watches_drain:
            self._context.drain.remove(self)
        self._stream.on_failure = None
        memory = self._context.memory
        memory.calls.pop(self._stream, None)
        if self._stream in memory.claims:
            if isinstance(self._unfinished, Reading):
                self._unfinished.abandon()
            self._unfinished = None
            memory.close(self._stream)
        if not self._finished:  # only when the server or the program is shutting down
            self._try_trailers(Status.UNAVAILABLE, "the server is shutting down")
        try:
            if self._hooks.own is not None:
                self._hooks.own.ended(*self._final_status())
        finally:
            self._stream.release()
            if self._report is not None:
                self._report.end(*(self._status or self._final_status()))
            elif self._arrival is not None:  # the handler never started
                _reports().emit_rejected(self._arrival, self._head, self._stream, *self._final_status())

    async def _stop_if_failed(self) -> None:
        """Raise the call's status if it has ended with an error, so that its handler does not act on it."""
        if self._finished and not self._has_succeeded:
            await anyio.lowlevel.checkpoint()  # deliver a pending cancellation instead of an error
            raise GRPCError(*self._final_status())

    def _final_status(self) -> tuple[Status, str | None]:
        """Return the status that was sent, or else the reason why none could be."""
        if self._status is not None:
            return self._status
        failure = self._stream.failure
        if failure is not None:
            return failure.status, failure.message
        return Status.CANCELLED, "the call was reset by its handler"

    def __repr__(self) -> str:
        state = "answered" if self._trailers_sent else "cancelled" if self.cancelled else "open"
        return f"<ServerStream {self.method} {state}, {self._received} received, {self._sent} sent>"


def _too_large(limit: int) -> GRPCError:
    return GRPCError(Status.RESOURCE_EXHAUSTED, f"a message is larger than the limit of {limit} bytes")


def reject(context: ServerContext, stream: CallStream, head: RequestHead, rejection: Rejection) -> None:
    """Answer a request that reaches no handler, and release its stream."""
    template = context.headers[None] if rejection.http_status == 200 else http_template(rejection.http_status)
    stream.count_refusal(unserved=True)
    conclude(stream, template, rejection.status, rejection.message)
    stream.release()
    # A non-gRPC request is not reported as a call.
    audience = observed.calls
    if audience is not None and rejection.http_status == 200:
        _reports().emit_rejected((audience, stopwatch.now()), head, stream, rejection.status, rejection.message)


@cache
def _reports() -> type[ServerReport]:
    """Import the observer support on first use: most programs have no observers."""
    from orbit_net._rpc.server.call_stats import ServerReport  # noqa: PLC0415

    return ServerReport
