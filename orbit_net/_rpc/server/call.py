"""The server side of one call: :class:`ServerStream`, compatible with grpclib's server stream."""

from __future__ import annotations

import logging
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, replace
from functools import cache, cached_property
from inspect import isawaitable
from typing import TYPE_CHECKING, Any, Final, Generic, NoReturn, Self, TypeVar, cast

import anyio
import anyio.lowlevel
from grpclib.const import Handler
from grpclib.exceptions import GRPCError
from grpclib.metadata import Deadline
from h2.errors import ErrorCodes
from multidict import MultiDictProxy

from orbit_net._base.aio.backend import is_loop_shutdown
from orbit_net._base.aio.user_errors import is_silent, reraise_fatal
from orbit_net._base.deprecation import warn_deprecated
from orbit_net._base.observe.topics import observed, stopwatch
from orbit_net._base.public import set_module
from orbit_net._base.validation import remaining
from orbit_net._rpc.codec.codec import decode_failure
from orbit_net._rpc.deadline import inherited_deadline
from orbit_net._rpc.http2 import compression as codings
from orbit_net._rpc.http2.compression import decompress
from orbit_net._rpc.http2.deframer import CompressedMessage, MessageError
from orbit_net._rpc.http2.metadata import RawMetadata, decode_metadata, encode_metadata
from orbit_net._rpc.interceptor import Hooked
from orbit_net._rpc.server.request import metadata_of
from orbit_net._rpc.server.response import (
    NO_FIELDS,
    OK_TRAILERS,
    checked_status,
    conclude,
    http_template,
    only_grpc_error,
)
from orbit_net._rpc.transport.connection import Connection
from orbit_net.errors import CodecError, EncodeError, LocalProtocolError, MessageTypeError
from orbit_net.status import Status, status_in

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
    from types import TracebackType

    from anyio import CancelScope

    from orbit_net._rpc.codec.codec import AnyCodec
    from orbit_net._rpc.http2 import HeaderTemplate
    from orbit_net._rpc.http2.header_block import Field
    from orbit_net._rpc.http2.metadata import Metadata, MetadataLike, MetadataValue
    from orbit_net._rpc.interceptor import CallHooks
    from orbit_net._rpc.server.call_stats import Arrival, ServerReport
    from orbit_net._rpc.server.drain import DrainNotifier
    from orbit_net._rpc.server.grpclib_events import ServerEvents
    from orbit_net._rpc.server.load import Load, OrcaLoadReport
    from orbit_net._rpc.server.request import Rejection, RequestHead
    from orbit_net._rpc.server.settings import ServerSettings
    from orbit_net._rpc.server.stream import CallStream, Corkable
    from orbit_net._rpc.server.threads import HandlerThread, ThreadPool
    from orbit_net._rpc.transport.socket import Peer
    from orbit_net._rpc.transport.timers import Timer, Timers

    Router = Callable[["ServerStream[Any, Any]"], Handler | Awaitable[Handler | None] | None]

_log = logging.getLogger("orbit_net.server")

Request = TypeVar("Request")
Reply = TypeVar("Reply")

_OK: Final = Status.OK  # hot path: on Python 3.11, looking a member up on its enum costs more than a function call


HIDDEN: Final = "Internal Server Error"
"""The status message for an exception in a handler. The exception's text goes only to the log."""


class _Bytes:
    """The codec of calls whose handler serializes messages itself."""

    def encode(self, message: bytes, _: object) -> bytes:
        return message

    decode = encode


@dataclass(frozen=True)
class ServerContext:
    """State shared by all calls of one server.

    ``headers`` maps each response encoding (None for uncompressed) to its response headers. ``chain(call)`` runs a
    handler inside the interceptors, and is None without any. Each call starts with ``hooks``.
    """

    codec: AnyCodec
    settings: ServerSettings
    timers: Timers
    headers: Mapping[str | None, HeaderTemplate]
    chain: Callable[[Any], Awaitable[None]] | None
    hooks: CallHooks[ServerEvents]
    drain: DrainNotifier
    threads: ThreadPool
    router: Router | None

    @cached_property
    def raw(self) -> ServerContext:
        """The state for calls that use :meth:`ServerStream._use_bytes`."""
        settings = replace(self.settings, response_headers="first-reply")
        return replace(self, codec=cast("AnyCodec", _Bytes()), settings=settings)


_EARLY: Final = " when {}; set it earlier, or use ServerSettings(response_headers='first-reply')"
_ON_FIRST_READ: Final = _EARLY.format("the handler first read a request")
_ON_HANDLER_START: Final = _EARLY.format("the handler was called")

_current: ContextVar[ServerStream[Any, Any]] = ContextVar("orbit_net_call")


def current_call() -> ServerStream[Any, Any]:
    """Return the call that this task or thread handles; raises :class:`LocalProtocolError` outside a handler."""
    try:
        return _current.get()
    except LookupError:
        raise LocalProtocolError("current_call() was called outside a handler") from None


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
class ServerStream(Hooked, Generic[Request, Reply]):
    """The server side of one call: receives requests and sends responses.

    The handler is cancelled when the client cancels or disconnects, or the deadline expires. One task may receive while
    several send. :meth:`recv_message` raises :class:`grpclib.GRPCError` for an invalid request; if the handler does not
    catch it, the client gets that status.

    A blocking handler reads requests with ``for``. In its thread it may also use the metadata, :attr:`peer`,
    :meth:`abort`, :meth:`wait_cancelled` and, for reading, :attr:`deadline`.
    """

    # Invariant: nothing is sent once _trailers_sent is set.
    # Class-level defaults: most calls never change them.
    _initial: Sequence[Field] = ()
    _trailing: Sequence[Field] = ()
    _headers_sent = _trailers_sent = _dispatching_trailers = False
    _early = ""
    _headers_lock: anyio.Lock | None = None
    _sent = 0
    _status: tuple[Status, str | None] | None = None
    _load: OrcaLoadReport | None = None
    _server_load: Load | None = None
    _watches_drain = False
    """Whether :meth:`on_drain` was called."""
    _limit: int | None = None
    _metadata: Metadata | None = None
    _timer: Timer | None = None
    _deadline: float | None = None
    _received = 0
    _handled = False
    _arrival: Arrival | None = None
    _report: ServerReport | None = None
    _thread: HandlerThread | None = None
    scope: CancelScope | None = None
    cancelled = False
    """Whether the client has cancelled or disconnected, or the deadline has expired."""
    message_size = 0
    """Uncompressed size in bytes of the last message received."""

    def __init__(self, context: ServerContext, stream: CallStream, head: RequestHead) -> None:
        handler = cast("Handler", head.handler)
        self._client_streaming, self._server_streaming = handler.cardinality._value_
        self._context = context
        self._hooks = context.hooks
        self._stream = stream
        self._head = head
        self._compression = head.compression
        self._reply_type: type[Reply] = handler.reply_type
        self._handler = handler
        self._request_type: type[Request] = handler.request_type
        stream.on_failure = self._failed
        block = stream.headers
        if block is not None and block.timeout is not None:
            self._deadline = context.timers.now() + block.timeout
            self._timer = context.timers.add(self._deadline, self)
        audience = observed.calls
        if audience is not None:
            self._arrival = audience, stopwatch.now()

    @property
    def method(self) -> str:
        """The path of the method: ``/package.Service/Method``."""
        return self._head.path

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
    def headers_sent(self) -> bool:
        """Whether the response headers have been sent, with the initial metadata."""
        return self._headers_sent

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
            raise GRPCError(Status.RESOURCE_EXHAUSTED, f"a message is larger than the limit of {size} bytes")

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
        stream = self._stream
        if not self._client_streaming:
            if self._received:
                return None
            # Wait for the end of the stream: a second message is a cardinality violation (UNIMPLEMENTED), and the
            # handler must not have acted on the first.
            while not stream.ended and stream.failure is None:
                await stream.arrival()
            if stream.ended and len(stream.inbox) != 1:
                text = f"{self.method} takes one message, and the request had {len(stream.inbox)}"
                raise GRPCError(Status.UNIMPLEMENTED, text)
        elif not self._headers_sent and self._context.settings.response_headers == "first-request":
            await self._open_response(_ON_FIRST_READ)
        data = await stream.receive()
        if data is None:
            if stream.failure is not None:
                await anyio.lowlevel.checkpoint()  # deliver the handler's pending cancellation instead of an error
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
        if self._hooks.sees_messages:
            message = await self._hooks.received(message)
        return message

    async def _open_response(self, early: str) -> None:
        """Send the headers before any message: a client may wait for them before it sends."""
        # Even if a request has already arrived, or a handler that sets its metadata late would fail only sometimes.
        if not (self._trailers_sent or self._stream.failure is not None):
            self._early = early
            if self._hooks.sees_metadata:
                await self._dispatch_headers()
            else:
                self._send_headers()

    def _decompress(self, data: bytes) -> bytes:
        """Decompress a message in the handler's task, so that the connection's reader is not held up."""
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

    # --- sending ---

    @property
    def initial_metadata(self) -> MultiDictProxy[MetadataValue]:
        """The custom metadata of the response headers. Assign a mapping or pairs before the headers are sent.

        Raises :class:`~orbit_net.errors.MetadataError` for an invalid pair.
        """
        return MultiDictProxy(decode_metadata(self._initial))

    @initial_metadata.setter
    def initial_metadata(self, metadata: MetadataLike) -> None:
        if self._headers_sent or self._trailers_sent:
            raise LocalProtocolError(f"the initial metadata was already sent{self._early}")
        self._initial = encode_metadata(metadata)

    @property
    def trailing_metadata(self) -> MultiDictProxy[MetadataValue]:
        """The custom metadata of the trailers, sent with any status. Assign a mapping or pairs."""
        return MultiDictProxy(decode_metadata(self._trailing))

    @trailing_metadata.setter
    def trailing_metadata(self, metadata: MetadataLike) -> None:
        self._trailing = encode_metadata(metadata)

    def set_trailing_metadata(self, metadata: MetadataLike) -> None:
        """Set :attr:`trailing_metadata`. Deprecated: assign to that attribute."""
        warn_deprecated("ServerStream.set_trailing_metadata()", "trailing_metadata = ...")
        self.trailing_metadata = metadata

    def set_compression(self, compression: str | None) -> None:
        """Override the server's compression for this call's responses: "gzip", "deflate" or None.

        Responses stay uncompressed if the client does not accept the algorithm. Raises :class:`LocalProtocolError` for
        an unknown algorithm, or if the headers were already sent.
        """
        if compression is not None and compression not in codings.ENCODINGS:
            known = " or ".join(map(repr, codings.ENCODINGS))
            raise LocalProtocolError(f"unknown compression {compression!r}; use {known}, or None")
        if self._headers_sent or self._trailers_sent:
            raise LocalProtocolError(f"cannot set the compression: the headers were already sent{self._early}")
        self._compression = compression if compression in self._head.accepts else None

    async def send_initial_metadata(self, *, metadata: MetadataLike | None = None) -> None:
        """Send the response headers with the initial metadata now, instead of leaving that to the server.

        Does not wait. If the server has already sent the headers automatically, but no message yet, calling this
        without metadata has no effect.
        """
        if self._headers_sent or self._trailers_sent:
            if self._early and not (metadata or self._sent or self._trailers_sent):
                return
            raise LocalProtocolError(f"the initial metadata was already sent{self._early}")
        self._check_open()
        if self._hooks.sees_metadata:
            metadata = await self._hooks.built_in.dispatch_initial_metadata(metadata)
        if metadata:
            self._initial = [*self._initial, *encode_metadata(metadata)]
        self._send_headers()

    async def _dispatch_headers(self) -> None:
        """Send the headers through the hooks, unless they were already sent."""
        # A hook may await, and another task of the handler may send its first message meanwhile.
        if self._headers_lock is None:
            self._headers_lock = anyio.Lock()
        async with self._headers_lock:
            if not (self._headers_sent or self._trailers_sent):
                await self.send_initial_metadata()

    def _send_headers(self) -> None:
        initial, self._initial = self._initial, ()
        self._stream.send_headers(self._context.headers[self._compression], initial)
        self._initial = initial
        self._headers_sent = True

    async def send_message(self, message: Reply, *, compress: bool = True) -> None:
        """Send one message, preceded by the response headers if they are not sent yet.

        Returns when the message is queued. Backpressure: waits while this call has more than 64 KiB queued and, unless
        the message is small, while its connection has 4 MiB queued. ``compress=False`` sends this message uncompressed.
        Raises :class:`EncodeError` if the message does not match its type.
        """
        if self._trailers_sent:
            raise LocalProtocolError("cannot send a message: the call has already ended")
        if self._sent and not self._server_streaming:
            raise LocalProtocolError(f"{self.method} has a unary response, and its message was already sent")
        context = self._context
        if self._hooks.sees_messages:
            if self._hooks.sees_metadata and not self._headers_sent:  # they see the headers before the message
                await self._dispatch_headers()
            message = await self._hooks.sent(message)
        try:
            data = context.codec.encode(message, self._reply_type)
        except MessageTypeError as error:
            raise MessageTypeError(error.expected, error.given, answer=True) from None
        del message  # keep only the bytes while waiting
        if not isinstance(data, bytes):
            raise EncodeError(f"the codec encoded a message as {type(data).__name__}, not bytes")
        # The limit applies to the uncompressed size, which the client has to hold.
        limit = context.settings.max_send_message
        if limit is not None and len(data) > limit:
            text = f"the reply of {len(data)} bytes is larger than the limit of {limit} (max_send_message)"
            raise GRPCError(Status.RESOURCE_EXHAUSTED, text)
        self._check_open()
        if not self._headers_sent:
            self._send_headers()
        if self._compression is not None and compress:
            data = codings.compress(data, self._compression)
        self._sent += 1
        stream = self._stream
        # The connection's limit of 4 MiB first, then the stream's. Without the first, a client that reads none of its
        # 100 streams would make us buffer 100 times the second.
        if stream.crowded:
            await stream.turn(len(data))
            self._check_open()
        if not stream.send(data):
            await stream.room()

    async def send_trailing_metadata(
        self,
        *,
        status: Status = Status.OK,
        status_message: str | None = None,
        status_details: Any = None,
        metadata: MetadataLike | None = None,
    ) -> None:
        """End the call with ``status``. Happens automatically when the handler returns or raises. Does not wait.

        Args:
            status: The status code.
            status_message: The text that goes with it.
            status_details: Rich error details, as for :meth:`abort`.
            metadata: Sent in addition to :attr:`trailing_metadata`.

        Raises:
            LocalProtocolError: The call has already ended, or the status is OK and a unary response has no message.
        """
        if self._trailers_sent:
            raise LocalProtocolError("cannot send trailers: the call has already ended")
        status = checked_status(status, status_message)
        if status is _OK and not self._server_streaming and not self._sent:
            raise LocalProtocolError(f"{self.method} must send one message before it ends with OK")
        self._check_open()
        extra = encode_metadata(metadata) if metadata else []
        if self._hooks.sees_metadata:
            extra = await self._dispatch_trailers(metadata, status, status_message, status_details)
        details = self._hooks.built_in.encode_details(status, status_message, status_details)
        self._send_trailers(status, status_message, details, [*self._trailing, *extra])

    def _send_trailers(
        self, status: Status, message: str | None, details: bytes | None = None, extra: Sequence[Field] = ()
    ) -> None:
        """End the call. Raises :class:`LocalProtocolError` if an OK with ``extra`` exceeds the client's limit."""
        if (self._load is not None or self._server_load is not None) and (field := self._load_field()) is not None:
            extra = [*extra, field]
        if self._initial and not self._headers_sent:
            try:
                self._send_headers()
            except LocalProtocolError as error:
                if status is _OK:
                    raise
                _log.error("the initial metadata of %s could not be sent: %s", self.method, error)
        # gRPC over HTTP/2, "Responses": trailers after messages or headers; alone they are a trailers-only response,
        # one HEADERS frame with END_STREAM that carries :status and grpc-status at once.
        if status is _OK and not message and details is None:
            if self._headers_sent:
                self._stream.send_trailers(OK_TRAILERS, extra)
            else:
                self._stream.send_trailers(self._context.headers[None], [*OK_TRAILERS.fields, *extra])
        else:
            # Oversized trailers with OK are the handler's error and raise above. An error status must get through,
            # truncated if necessary.
            if status is not _OK:
                self._stream.count_refusal()
            template = NO_FIELDS if self._headers_sent else self._context.headers[None]
            lost = conclude(self._stream, template, status, message, details, extra)
            if lost is not None:
                _log.error("%s of %s could not be sent: %s", lost[0], self.method, lost[1])
        self._trailers_sent = True
        self._status = status, message

    def abort(
        self, status: Status, message: str | None = None, details: Any = None, *, metadata: MetadataLike | None = None
    ) -> NoReturn:
        """End the call with ``status`` by raising :class:`grpclib.GRPCError`.

        Also use it to forward the status of a failed downstream call: an :class:`RpcError` that the handler does not
        catch ends this call with UNKNOWN, not with the downstream status.

        Args:
            status: Any status but OK.
            message: The status message.
            details: Bytes, messages such as those of :mod:`orbit_net.details`, or what the server's
                ``status_details_codec`` takes. Dropped if the trailers would exceed the client's limit.
            metadata: Replaces :attr:`trailing_metadata`.
        """
        status = checked_status(status, message)
        if status is _OK:
            raise LocalProtocolError("abort needs a status other than OK")
        if metadata is not None:
            self.trailing_metadata = metadata
        raise GRPCError(status, message, details)

    async def cancel(self) -> None:
        """Reset the call: the client sees CANCELLED and no trailers. Does not wait."""
        self._trailers_sent = True
        self._stream.reset(ErrorCodes.CANCEL)

    def _check_open(self) -> None:
        failure = self._stream.failure
        if failure is not None:
            raise GRPCError(failure.status, failure.message)

    async def _finish(self) -> None:
        """Send the trailers for a handler that has returned."""
        # A unary response has exactly one message: OK without it would be a protocol error at the client.
        if not self._server_streaming and not self._sent:
            _log.error("the handler of %s returned without sending a response message", self.method)
            await self._finish_with_status(Status.UNKNOWN, HIDDEN)
            return
        extra = self._trailing
        if self._hooks.sees_metadata:
            extra = [*extra, *await self._dispatch_trailers(None, _OK, None, None)]
            if self._trailers_sent:
                return
        try:
            self._send_trailers(_OK, None, None, extra)
        except LocalProtocolError as error:
            if self._stream.failure is None:
                _log.error("the trailing metadata of %s could not be sent: %s", self.method, error)
                self._try_trailers(Status.INTERNAL, f"the trailing metadata cannot be sent: {error}", None, ())

    async def _finish_with_exception(self, error: BaseException) -> None:
        """Send the status for a handler's exception. Log the exception unless it is a valid GRPCError."""
        if self._finished:
            self._log_late(error)
            return
        # Anything but a GRPCError is a bug, and its text may contain secrets. It goes to the log and the client gets
        # UNKNOWN, as in other gRPC implementations.
        answer = only_grpc_error(error)
        if answer is None:
            text = "the handler of %s failed"
            if isinstance(error, anyio.get_cancelled_exc_class()):
                text = "the handler of %s raised a cancellation that was not its own"
            if not is_loop_shutdown(error):  # at loop shutdown the handler may be cancelled before its connection
                _log.error(text, self.method, exc_info=error)
            await self._finish_with_status(Status.UNKNOWN, HIDDEN)
            return
        outcome = status_in(answer)
        if outcome is None or outcome[0] is _OK:
            text = "the handler of %s raised an invalid GRPCError: status OK or missing, or message not a str"
            _log.error(text, self.method, exc_info=error)
            await self._finish_with_status(Status.UNKNOWN, HIDDEN)
        else:
            await self._finish_with_status(*outcome)

    async def _finish_with_status(self, status: Status, message: str | None, details: Any = None) -> None:
        """Send an error status, even if the status details codec or a hook fails."""
        encoded: bytes | None = None
        try:
            encoded = self._hooks.built_in.encode_details(status, message, details)
        except BaseException as error:  # noqa: BLE001 - user code
            reraise_fatal(error)
            _log.exception("the status details of %s cannot be encoded", self.method)
        extra: Sequence[Field] = ()
        # A hook's own failure leads here again: dispatching to it once more would never end.
        if self._hooks.sees_metadata and not self._dispatching_trailers:
            try:
                extra = await self._dispatch_trailers(None, status, message, details)
            except BaseException as error:  # noqa: BLE001 - user code
                reraise_fatal(error)
                _log.exception("a grpclib listener failed on the trailers of %s (status %s)", self.method, status.name)
                status, message, encoded = Status.UNKNOWN, HIDDEN, None
        self._try_trailers(status, message, encoded, extra)

    async def _dispatch_trailers(
        self, metadata: MetadataLike | None, status: Status, message: str | None, details: Any
    ) -> list[Field]:
        """Pass the trailers through the hooks and return the resulting fields.

        If a hook raises, the error propagates and ``_dispatching_trailers`` stays set.
        """
        self._dispatching_trailers = True
        extra = await self._hooks.built_in.dispatch_trailing_metadata(metadata, status, message, details)
        self._dispatching_trailers = False
        return extra

    @property
    def _finished(self) -> bool:
        """Whether a status can no longer be sent: the trailers are out, or the stream has failed."""
        return self._trailers_sent or self._stream.failure is not None

    def _log_late(self, error: BaseException) -> None:
        """Log a handler's exception after the end of its call, unless it is a cancellation or reports that end."""
        if not is_silent(error, GRPCError, LocalProtocolError):
            _log.error("the handler of %s failed after its call had ended", self.method, exc_info=error)

    def _try_trailers(
        self, status: Status, message: str | None, details: bytes | None = None, extra: Sequence[Field] = ()
    ) -> None:
        """Send the status with the handler's trailing metadata, unless trailers were sent. Never raises."""
        if not self._trailers_sent:
            self._send_trailers(status, message, details, [*self._trailing, *extra])

    # --- load reports ---

    def record_load(
        self,
        *,
        cpu_utilization: float | None = None,
        memory_utilization: float | None = None,
        application_utilization: float | None = None,
        qps: float | None = None,
        eps: float | None = None,
        costs: Mapping[str, float] | None = None,
        utilization: Mapping[str, float] | None = None,
        named_metrics: Mapping[str, float] | None = None,
    ) -> None:
        """Report the server's load and this call's cost to the client, in the trailers (ORCA, gRFC A51).

        Later values replace earlier ones. Utilizations are fractions, where 1 is full use.

        Args:
            cpu_utilization: CPU in use.
            memory_utilization: Memory in use.
            application_utilization: The application's own measure of utilization.
            qps: Calls per second.
            eps: Errors per second.
            costs: Costs of this call, by application-defined name.
            utilization: Utilization of other resources, by name.
            named_metrics: Other metrics, by name. Only these may be negative.

        Raises:
            LocalProtocolError: A value is negative or not a finite number.
        """
        values = {name: value for name, value in locals().items() if name != "self"}
        from orbit_net._rpc.server.load import OrcaLoadReport, record  # noqa: PLC0415 - loads the ORCA messages

        if self._load is None:
            self._load = OrcaLoadReport()
        record(self._load, values)

    def report_load(self, whole: Load) -> None:
        """Add the server-wide load metrics ``whole`` to the ORCA load report in this call's trailers (gRFC A51)."""
        self._server_load = whole

    def _load_field(self) -> Field | None:
        from orbit_net._rpc.server.load import field_of_call  # noqa: PLC0415 - loads the ORCA messages

        try:
            return field_of_call(self._load, self._server_load)
        except BaseException as error:  # noqa: BLE001 - user code must not keep the status from being sent
            reraise_fatal(error)
            _log.exception("failed to build the load report for %s", self.method)
            return None

    # --- running the handler ---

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

    async def run(self) -> None:
        """Run the interceptors and the handler, and send the resulting status. Internal.

        Re-raises KeyboardInterrupt, SystemExit and any cancellation, which may come from the event loop's shutdown.
        """
        _current.set(self)
        if self._deadline is not None:
            inherited_deadline.set(self._deadline)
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
            if not self._finished:
                await self._finish()
        except BaseException as error:
            late = self._finished
            if late:
                self._log_late(error)
            # KeyboardInterrupt ends the program and is not the handler's result: close() then sends UNAVAILABLE.
            reraise_fatal(error)
            if not late:
                await self._finish_with_exception(error)
            if isinstance(error, anyio.get_cancelled_exc_class()):
                raise

    async def handle(self) -> None:
        """Run the handler, as the last step of the interceptor chain. Its exceptions propagate. Internal."""
        if self._handled:
            raise LocalProtocolError(f"an interceptor called next() more than once for {self.method}")
        self._handled = True
        func = self._handler.func
        if self._hooks.sees_metadata:
            self._metadata, func = await self._hooks.built_in.dispatch_request(self, func, self._head.content_type)
        # After the interceptors and hooks, so that a call they reject gets a trailers-only response.
        if self._context.settings.response_headers == "at-once" and (self._client_streaming or self._server_streaming):
            await self._open_response(_ON_HANDLER_START)
        await func(self)

    async def _route(self) -> bool:
        """Run the handler that the server's router chooses. Return False if there is none."""
        router = self._context.router
        handler: Any = None if router is None else router(self)
        if isawaitable(handler):
            handler = await handler
        if handler is None:
            return False
        if not isinstance(handler, Handler):
            raise TypeError(f"the router returned a {type(handler).__name__}, not a grpclib.const.Handler or None")
        self._client_streaming, self._server_streaming = handler.cardinality.value
        self._handler, self._request_type, self._reply_type = handler, handler.request_type, handler.reply_type
        if self._context.settings.response_headers == "at-once" and (self._client_streaming or self._server_streaming):
            await self._open_response(_ON_HANDLER_START)
        await handler.func(self)
        return True

    def _failed(self) -> None:
        """Handle a stream failure: send its status if possible, and cancel the handler."""
        failure = self._stream.failure
        # After a local failure, such as an oversized message, the client still waits for a status. After a reset or a
        # lost connection it does not.
        if failure is not None and failure.error_code is None and not self._stream.connection.closed:
            self._try_trailers(failure.status, failure.message)
        self._cancel_handler()

    def expire(self) -> None:
        """Send DEADLINE_EXCEEDED and cancel the handler. Called by the deadline's timer."""
        # The status first, so that the handler's cleanup cannot delay it.
        self._try_trailers(Status.DEADLINE_EXCEEDED, "Deadline exceeded")
        self._cancel_handler()

    def _cancel_handler(self) -> None:
        self.cancelled = True
        if self.scope is not None:
            self.scope.cancel()

    def close(self) -> None:
        """Release the stream after the handler has ended. Internal."""
        if self._timer is not None:
            self._context.timers.cancel(self._timer)
        if self._watches_drain:
            self._context.drain.remove(self)
        self._stream.on_failure = None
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
