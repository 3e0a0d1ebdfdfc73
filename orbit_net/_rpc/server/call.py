"""One call of a server, in the shape of grpclib's server stream."""

from __future__ import annotations

import logging
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, replace
from functools import cache
from typing import TYPE_CHECKING, Any, Final, Generic, NoReturn, Self, TypeVar, cast

import anyio
import anyio.lowlevel
from grpclib.exceptions import GRPCError
from grpclib.metadata import Deadline
from h2.errors import ErrorCodes
from multidict import MultiDict, MultiDictProxy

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
from orbit_net._rpc.http2.metadata import decode_metadata, encode_metadata
from orbit_net._rpc.interceptor import Hooked
from orbit_net._rpc.server.load_recorder import LoadRecorder
from orbit_net._rpc.server.request import metadata_of
from orbit_net._rpc.server.response import NO_FIELDS, OK_TRAILERS, checked_status, conclude, only_grpc_error
from orbit_net.errors import CodecError, EncodeError, LocalProtocolError, MessageTypeError
from orbit_net.status import Status, status_in

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
    from types import TracebackType

    from anyio import CancelScope
    from grpclib.const import Handler
    from grpclib.events import _DispatchServerEvents

    from orbit_net._rpc.codec.codec import AnyCodec
    from orbit_net._rpc.http2 import HeaderTemplate
    from orbit_net._rpc.http2.header_block import Field
    from orbit_net._rpc.http2.metadata import Metadata, MetadataLike, MetadataValue
    from orbit_net._rpc.server.call_stats import Arrival, ServerReport
    from orbit_net._rpc.server.drain import DrainNotifier
    from orbit_net._rpc.server.request import RequestHead
    from orbit_net._rpc.server.settings import ServerSettings
    from orbit_net._rpc.server.status_details import StatusDetailsEncoder
    from orbit_net._rpc.transport.socket import Peer
    from orbit_net._rpc.transport.stream import Stream
    from orbit_net._rpc.transport.timers import Timer, Timers
    from orbit_net._rpc.transport.writer import Writer

Reply = TypeVar("Reply")
_log = logging.getLogger("orbit_net.server")
Request = TypeVar("Request")


HIDDEN: Final = "Internal Server Error"
"""What a client learns of an exception in a handler; its text is for the log."""


class ResponseWriter(Hooked, LoadRecorder, Generic[Reply]):
    """What a :class:`~orbit_net.server.ServerStream` sends.

    Invariant: once ``_trailers_sent`` is set, nothing more is sent. Several tasks may send messages.
    """

    # What most calls never change is the class's.
    _initial: Sequence[Field] = ()
    _trailing: Sequence[Field] = ()
    _headers_sent = _trailers_sent = _showing = False
    _early = ""
    _opening: anyio.Lock | None = None
    _sent = 0
    _status: tuple[Status, str | None] | None = None

    def __init__(
        self,
        context: ServerContext,
        stream: Stream,
        head: RequestHead,
        reply_type: type[Reply],
        *,
        server_streaming: bool,
    ) -> None:
        self._context = context
        self._stream = stream
        self._head = head
        self._reply_type = reply_type
        self._server_streaming = server_streaming
        self._compression = head.compression

    @property
    def method(self) -> str:
        """The path of the method: ``/package.Service/Method``."""
        return self._head.path

    @property
    def initial_metadata(self) -> MultiDictProxy[MetadataValue]:
        """What the response headers carry of yours: assign a mapping or pairs to it, until they are sent.

        Raises :class:`~orbit_net.errors.MetadataError` for a pair that cannot be sent.
        """
        return MultiDictProxy(decode_metadata(self._initial))

    @initial_metadata.setter
    def initial_metadata(self, metadata: MetadataLike) -> None:
        if self._headers_sent or self._trailers_sent:
            raise LocalProtocolError(f"the initial metadata was already sent{self._early}")
        self._initial = encode_metadata(metadata)

    @property
    def trailing_metadata(self) -> MultiDictProxy[MetadataValue]:
        """What the trailers carry of yours beside the status, whatever that will be: assign to it likewise."""
        return MultiDictProxy(decode_metadata(self._trailing))

    @trailing_metadata.setter
    def trailing_metadata(self, metadata: MetadataLike) -> None:
        self._trailing = encode_metadata(metadata)

    def set_trailing_metadata(self, metadata: MetadataLike) -> None:
        """Set :attr:`trailing_metadata`. Deprecated: assign to that attribute."""
        warn_deprecated("ServerStream.set_trailing_metadata()", "trailing_metadata = ...")
        self.trailing_metadata = metadata

    def set_compression(self, compression: str | None) -> None:
        """Compress the replies of this call with "gzip" or "deflate", or not at all (None), whatever the server does.

        Without effect when the client does not accept the algorithm: the replies travel as they are. Must come before
        the headers are sent; raises :class:`LocalProtocolError` after that, and for a name that is not known.
        """
        if compression is not None and compression not in codings.ENCODINGS:
            known = " or ".join(map(repr, codings.ENCODINGS))
            raise LocalProtocolError(f"the compression {compression!r} is not known; use {known}, or None")
        if self._headers_sent or self._trailers_sent:
            raise LocalProtocolError(f"the compression can be chosen until the headers are sent{self._early}")
        self._compression = compression if compression in self._head.accepts else None

    async def send_initial_metadata(self, *, metadata: MetadataLike | None = None) -> None:
        """Send the response headers now; otherwise they go when the server's settings say. Does not wait.

        Without metadata, no effect when the server has sent them by itself, before the first message.
        """
        if self._headers_sent or self._trailers_sent:
            if self._early and not (metadata or self._sent or self._trailers_sent):
                return
            raise LocalProtocolError(f"the initial metadata was already sent{self._early}")
        self._check_open()
        if self._context.listeners:
            (metadata,) = await self._context.dispatch.send_initial_metadata(MultiDict(metadata or ()))
        if metadata:
            self._initial = [*self._initial, *encode_metadata(metadata)]
        self._send_headers()

    async def _show_headers(self) -> None:
        """Send the headers as the listeners make them, for a handler that has not sent any."""
        # A listener may wait, and another task of the handler may come to send its first message meanwhile.
        if self._opening is None:
            self._opening = anyio.Lock()
        async with self._opening:
            if not (self._headers_sent or self._trailers_sent):
                await self.send_initial_metadata()

    def _send_headers(self) -> None:
        initial, self._initial = self._initial, ()
        self._stream.send_headers(self._context.headers[self._compression], initial)
        self._initial = initial
        self._headers_sent = True

    async def send_message(self, message: Reply, *, compress: bool = True) -> None:
        """Send one message, with the response headers before the first.

        Returns when the message is queued, and waits while more than the high-water mark of 64 KiB is queued on this
        call; before that, unless the message is small, while 4 MiB are queued on its connection. In a call that
        compresses, ``compress=False`` sends this message as it is. Raises :class:`EncodeError` for a message that does
        not fit its type.
        """
        if self._trailers_sent:
            raise LocalProtocolError("the call was already answered")
        if self._sent and not self._server_streaming:
            raise LocalProtocolError(f"{self.method} answers with one message, and it was already sent")
        context = self._context
        if context.listeners:
            if not self._headers_sent:  # grpclib shows them before the message
                await self._show_headers()
            (message,) = await context.dispatch.send_message(message)
        if self._hooks is not None:
            message = await self._hooks.sent(message)
        try:
            data = context.codec.encode(message, self._reply_type)
        except MessageTypeError as error:
            raise MessageTypeError(error.expected, error.given, answer=True) from None
        del message  # while this waits, the stream holds the bytes, and nobody the message beside them
        if not isinstance(data, bytes):
            raise EncodeError(f"the codec made {type(data).__name__} of a message, not bytes")
        # Before compression: the limit is on what the client has to hold in the end.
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
        # Two bounds: 4 MiB on the connection first, here, then the stream's own below. Without the first, 100 streams
        # of one client that reads none of them would hold 100 times the second.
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
        """End the call with ``status``; done by itself when the handler returns or raises. Does not wait.

        ``status_details`` are as those of :meth:`abort`.
        """
        if self._trailers_sent:
            raise LocalProtocolError("the call was already answered")
        status = checked_status(status, status_message)
        if status is Status.OK and not self._server_streaming and not self._sent:
            raise LocalProtocolError(f"{self.method} must answer with one message before it ends with OK")
        self._check_open()
        extra = encode_metadata(metadata) if metadata else []
        if self._context.listeners:
            extra = await self._show_trailers(metadata, status, status_message, status_details)
        details = self._context.status_details.encode(status, status_message, status_details)
        self._send_trailers(status, status_message, details, [*self._trailing, *extra])

    def _send_trailers(
        self, status: Status, message: str | None, details: bytes | None = None, extra: Sequence[Field] = ()
    ) -> None:
        """End the call; raises :class:`LocalProtocolError` for an OK whose ``extra`` the client does not take."""
        if (self._load is not None or self._whole_load is not None) and (field := self._load_field()) is not None:
            extra = [*extra, field]
        if self._initial and not self._headers_sent:
            try:
                self._send_headers()
            except LocalProtocolError as error:
                if status is Status.OK:
                    raise
                _log.error("the initial metadata of %s could not be sent: %s", self.method, error)
        # gRPC over HTTP/2, "Responses": trailers after messages or headers; alone they are a trailers-only response,
        # one HEADERS frame with END_STREAM that carries :status and grpc-status at once.
        if status is Status.OK and not message and details is None:
            if self._headers_sent:
                self._stream.send_trailers(OK_TRAILERS, extra)
            else:
                self._stream.send_trailers(self._context.headers[None], [*OK_TRAILERS.fields, *extra])
        else:
            # An OK whose trailers the client does not take is the handler's mistake and raises above; another status
            # must get through, with less beside it if need be.
            if status is not Status.OK:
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

        ``details`` are bytes, or messages such as those of :mod:`orbit_net.details`; with a status details codec of the
        server's, whatever that takes. They are left out if the trailers would be too large for the client.

        The way to pass on a status that a call of the handler's own ended with: an :class:`RpcError` that merely
        escapes becomes UNKNOWN, because the state of another service is not the state of this one.
        """
        status = checked_status(status, message)
        if status is Status.OK:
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

    async def _answer(self) -> None:
        """Answer for a handler that has returned."""
        # A unary response has exactly one message; OK without it would be an error of the client's to explain.
        if not self._server_streaming and not self._sent:
            _log.error("the handler of %s returned without sending its one message", self.method)
            await self._answer_status(Status.UNKNOWN, HIDDEN)
            return
        extra = self._trailing
        if self._context.listeners:
            extra = [*extra, *await self._show_trailers(None, Status.OK, None, None)]
            if self._trailers_sent:
                return
        try:
            self._send_trailers(Status.OK, None, None, extra)
        except LocalProtocolError as error:
            if self._stream.failure is None:
                _log.error("the trailing metadata of %s could not be sent: %s", self.method, error)
                self._try_trailers(Status.INTERNAL, f"the trailing metadata cannot be sent: {error}", None, ())

    async def _answer_failure(self, error: BaseException) -> None:
        """Answer for a handler that has raised what nobody else needs; log it, once, if the client is not answer."""
        if self._answered:
            self._log_late(error)
            return
        # What a handler raises on purpose is its answer. Anything else is a defect, whose text may hold secrets: that
        # goes to the log, and the client learns UNKNOWN, as gRPC's other implementations have it.
        answer = only_grpc_error(error)
        if answer is None:
            text = "the handler of %s failed"
            if isinstance(error, anyio.get_cancelled_exc_class()):
                text = "the handler of %s let a foreign cancellation escape"
            if not is_loop_shutdown(error):  # the handler may be cancelled before its connection
                _log.error(text, self.method, exc_info=error)
            await self._answer_status(Status.UNKNOWN, HIDDEN)
            return
        said = status_in(answer)
        if said is None or said[0] is Status.OK:
            text = "the handler of %s raised what is no answer: it has the status OK, or none, or a text that is no str"
            _log.error(text, self.method, exc_info=error)
            await self._answer_status(Status.UNKNOWN, HIDDEN)
        else:
            await self._answer_status(*said)

    async def _answer_status(self, status: Status, message: str | None, details: Any = None) -> None:
        """Answer with a status other than OK, whatever the user's codec of details and the listeners do."""
        encoded: bytes | None = None
        try:
            encoded = self._context.status_details.encode(status, message, details)
        except BaseException as error:  # noqa: BLE001 - a user's code
            reraise_fatal(error)
            _log.exception("the status details of %s cannot be encoded", self.method)
        extra: Sequence[Field] = ()
        # A listener that raises leads here again with its own failure; asked once more, it would raise for ever.
        if self._context.listeners and not self._showing:
            try:
                extra = await self._show_trailers(None, status, message, details)
            except BaseException as error:  # noqa: BLE001 - likewise
                reraise_fatal(error)
                _log.exception("a listener of %s failed, which had ended with %s", self.method, status.name)
                status, message, encoded = Status.UNKNOWN, HIDDEN, None
        self._try_trailers(status, message, encoded, extra)

    async def _show_trailers(
        self, metadata: MetadataLike | None, status: Status, message: str | None, details: Any
    ) -> list[Field]:
        """Return the trailing metadata that the listeners make of ``metadata``; one that has failed is not asked twice.

        Raises what they raise.
        """
        self._showing = True
        (metadata,) = await self._context.dispatch.send_trailing_metadata(
            MultiDict(metadata or ()), status=status, status_message=message, status_details=details
        )
        extra = encode_metadata(metadata)
        self._showing = False
        return extra

    @property
    def _answered(self) -> bool:
        """Whether there is nobody left to be told a status."""
        return self._trailers_sent or self._stream.failure is not None

    def _log_late(self, error: BaseException) -> None:
        """A handler has failed that nobody waited for any more.

        No failure is being cancelled, or told that the call is over, or a status.
        """
        if not is_silent(error, GRPCError, LocalProtocolError):
            _log.error("the handler of %s failed after the end of its call", self.method, exc_info=error)

    def _try_trailers(
        self, status: Status, message: str | None, details: bytes | None = None, extra: Sequence[Field] = ()
    ) -> None:
        """Answer if that is still possible, with the trailing metadata of the handler. Never raises."""
        if not self._trailers_sent:
            self._send_trailers(status, message, details, [*self._trailing, *extra])


@dataclass(frozen=True, slots=True)
class ServerContext:
    """What all calls of one server share.

    ``headers`` are the response headers by the encoding of the replies, None for none. ``chain(call)`` runs a handler
    inside the interceptors; None where there are none. ``dispatch`` is grpclib's, whose ``listeners`` are false unless
    ``grpclib.events.listen`` was used on the server; they stand here too because each message asks for them.
    ``departure`` tells calls that the server drains.
    """

    codec: AnyCodec
    settings: ServerSettings
    timers: Timers
    headers: Mapping[str | None, HeaderTemplate]
    status_details: StatusDetailsEncoder
    chain: Callable[[Any], Awaitable[None]] | None
    dispatch: _DispatchServerEvents
    listeners: Mapping[Any, Any]
    departure: DrainNotifier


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
            reraise_fatal(error)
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
    from orbit_net._rpc.server.call_stats import ServerReport  # noqa: PLC0415 - the reason is above

    return ServerReport
