"""The sending half of a server's call: headers, messages, and the one status that ends it."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Any, Final, Generic, NoReturn, TypeVar

import anyio
from grpclib.exceptions import GRPCError
from h2.errors import ErrorCodes
from multidict import MultiDict, MultiDictProxy

from orbit_net._base.aio.backend import is_over
from orbit_net._base.aio.user_errors import is_silent, let_through
from orbit_net._base.deprecation import warn_deprecated
from orbit_net._rpc.http2 import compression as codings
from orbit_net._rpc.http2.metadata import decode_metadata, encode_metadata
from orbit_net._rpc.interceptor import Hooked
from orbit_net._rpc.server.load_recorder import LoadRecorder
from orbit_net._rpc.server.response import NO_FIELDS, OK_TRAILERS, checked_status, conclude, only_grpc_error
from orbit_net.errors import EncodeError, LocalProtocolError, MessageTypeError
from orbit_net.status import Status, status_in

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._rpc.http2.hpack import Field
    from orbit_net._rpc.http2.metadata import MetadataLike, MetadataValue
    from orbit_net._rpc.server.request import RequestHead
    from orbit_net._rpc.server.server_context import ServerContext
    from orbit_net._rpc.transport.stream import Stream


Reply = TypeVar("Reply")

_log = logging.getLogger("orbit_net.server")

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
            if not is_over(error):  # the event loop cancels the handler, maybe before the connection that ends it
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
            let_through(error)
            _log.exception("the status details of %s cannot be encoded", self.method)
        extra: Sequence[Field] = ()
        # A listener that raises leads here again with its own failure; asked once more, it would raise for ever.
        if self._context.listeners and not self._showing:
            try:
                extra = await self._show_trailers(None, status, message, details)
            except BaseException as error:  # noqa: BLE001 - likewise
                let_through(error)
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
