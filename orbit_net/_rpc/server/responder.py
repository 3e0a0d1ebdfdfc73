"""The response of one server call: its headers, messages, status and trailers."""

from __future__ import annotations

import logging
from contextvars import Context, copy_context
from functools import cache, partial
from typing import TYPE_CHECKING, Any, Final, Generic, NoReturn, TypeVar

import anyio
import anyio.lowlevel
from grpclib.exceptions import GRPCError
from h2.errors import ErrorCodes
from multidict import MultiDictProxy

from orbit_net._base.aio.backend import is_loop_shutdown
from orbit_net._base.aio.user_errors import is_silent, reraise_fatal
from orbit_net._base.deprecation import warn_deprecated
from orbit_net._rpc.http2 import compression as codings
from orbit_net._rpc.http2.deframer import PREFIX_SIZE
from orbit_net._rpc.http2.metadata import decode_metadata, encode_metadata
from orbit_net._rpc.interceptor import Hooked
from orbit_net._rpc.overload.shedding import SHED, retry_details
from orbit_net._rpc.server.offers import Offer, ResponseSenders, snapshot
from orbit_net._rpc.server.response import (
    NO_FIELDS,
    OK_TRAILERS,
    checked_status,
    conclude,
    only_grpc_error,
)
from orbit_net.errors import EncodeError, LocalProtocolError, MessageTypeError, RpcError
from orbit_net.status import Status, status_in

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from orbit_net._rpc.http2.header_block import Field
    from orbit_net._rpc.http2.metadata import MetadataLike, MetadataValue
    from orbit_net._rpc.interceptor import CallHooks, MessageHook
    from orbit_net._rpc.server.call_stats import ServerReport
    from orbit_net._rpc.server.context import ServerContext
    from orbit_net._rpc.server.grpclib_events import ServerEvents
    from orbit_net._rpc.server.load import Load, OrcaLoadReport
    from orbit_net._rpc.server.request import RequestHead
    from orbit_net._rpc.server.runner import HandlerRunner
    from orbit_net._rpc.server.stream import CallStream

_log = logging.getLogger("orbit_net.server")

Reply = TypeVar("Reply")

_OK: Final = Status.OK  # hot path: on Python 3.11, looking a member up on its enum costs more than a function call


HIDDEN: Final = "Internal Server Error"
"""The status message for an exception in a handler. The exception's text goes only to the log."""


class Responder(Hooked, Generic[Reply]):
    """The sending half of a :class:`~orbit_net.server.ServerStream`."""

    # Set by the subclass: a second constructor would add a function call to every RPC.
    _context: ServerContext
    _hooks: CallHooks[ServerEvents]
    _stream: CallStream
    _head: RequestHead
    _runner: HandlerRunner
    _compression: str | None
    _server_streaming: bool

    # Invariant: nothing is sent once _trailers_sent is set.
    # Class-level defaults: most calls never change them.
    _initial: Sequence[Field] = ()
    _trailing: Sequence[Field] = ()
    _headers_sent = _trailers_sent = _dispatching_trailers = _hooks_saw_trailers = False
    _early = ""
    _cancel_code = ErrorCodes.CANCEL
    _on_finished: Callable[[], None] | None = None  # for a call that outlives its handler, in the grpclib adapter
    _headers_lock: anyio.Lock | None = None
    _sent = 0
    _senders: ResponseSenders | None = None
    _variables: Context | None = None
    """The handler's context, for the hooks of offered messages."""
    _status: tuple[Status, str | None] | None = None
    _shed_as: tuple[Status, str] | None = None
    """The status and message with which the call was shed. If it ends with them, it gets a ``RetryInfo``."""
    _load: OrcaLoadReport | None = None
    _server_load: Load | None = None
    _report: ServerReport | None = None

    @property
    def method(self) -> str:
        """The path of the method: ``/package.Service/Method``."""
        return self._head.path

    @property
    def headers_sent(self) -> bool:
        """Whether the response headers have been sent, with the initial metadata."""
        return self._headers_sent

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
        self._context.timers.check_home("a call")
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

    async def _open_response(self, when: str) -> None:
        """Send the headers before any message: a client may wait for them before it sends."""
        # Even if a request has already arrived, or a handler that sets its metadata late would fail only sometimes.
        if not (self._trailers_sent or self._stream.failure is not None):
            self._early = _hint(when)
            if self._hooks.sees_metadata:
                await self._dispatch_headers()
            else:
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

        Waits while this call has more than 64 KiB queued (backpressure), and then queues the message. If it is
        cancelled, nothing was sent and the call stays usable. ``compress=False`` sends this message uncompressed.
        Raises :class:`EncodeError` if the message does not match its type.
        """
        if self._server_streaming:
            self._context.timers.check_home("a call")
        # A handler that computes between small messages would not meet backpressure for a long time.
        yields = self._sent > 0 and self._runner.is_over_budget()
        if yields or (self._senders is not None and self._senders.blocked):
            self._senders = self._senders or ResponseSenders()
            async with self._senders.turn():
                if yields:
                    await anyio.lowlevel.checkpoint()
                await self._room()
                await self._send_through_hooks(message, compress)
        elif not (self._hooks.sees_messages or self._trailers_sent or self._stream.failure is not None):
            self._queue(self._encode(message), compress)
        elif self._server_streaming:
            senders = self._senders = self._senders or ResponseSenders()
            senders.in_hooks += 1
            try:
                await self._send_through_hooks(message, compress)
            finally:
                senders.in_hooks -= 1
                if senders.offered:
                    senders.advance()
        else:
            await self._send_through_hooks(message, compress)

    def send_nowait(self, message: Reply, *, compress: bool = True, max_queued: int = 1_048_576) -> bool:
        """Queue one message without waiting, for a publisher that must not be held up by a slow subscriber.

        Return False, having sent nothing, if the call has ended or has more than ``max_queued`` bytes queued. The
        message follows that of a :meth:`send_message` in progress. Any task of the event loop may call it. Interceptors
        see a copy a moment later, in this call's context. Raises :class:`EncodeError` if the message does not match its
        type.
        """
        if not self._context.timers._is_home():  # noqa: SLF001
            raise LocalProtocolError("send_nowait() must be called in the thread of the server's event loop")
        if not self._has_room(max_queued):
            return False
        data = self._encode(message)
        self._offer(data, self._snapshot(message, data) if self._hooks.sees_messages else None, compress)
        return True

    def _has_room(self, max_queued: int) -> bool:
        senders = self._senders
        queued = self._stream.queued_bytes + (0 if senders is None else senders.offered)
        return not (self._finished or queued > max_queued or (senders is not None and senders.ending))

    def on_send(self, hook: MessageHook) -> None:
        """Call ``hook(message)`` with each message that is sent, and send what it returns."""
        super().on_send(hook)
        if self._variables is None and not self._finished:
            self._variables = copy_context()

    def _snapshot(self, message: Reply, data: bytes) -> Callable[[], Reply]:
        return snapshot(message, self._reply_type, data, self._context.codec)

    def _offer(self, data: bytes, copy: Callable[[], Reply] | None, compress: bool) -> None:
        """Send ``data`` after the earlier messages. A call with hooks sends ``copy()`` instead."""
        if copy is None and (self._senders is None or not self._senders.waiting):
            self._queue(data, compress)
            return
        self._senders = self._senders or ResponseSenders()
        context = copy_context() if self._variables is None else self._variables
        self._senders.offer(Offer(partial(self._send_offer, data, copy, compress), len(data) + PREFIX_SIZE, context))

    async def _send_offer(self, data: bytes, copy: Callable[[], Reply] | None, compress: bool) -> None:
        if self._finished:
            return
        try:
            if copy is None:
                self._queue(data, compress)
            else:
                await self._send_through_hooks(copy(), compress)
        except Exception as error:  # noqa: BLE001 - user code, with no caller to raise it to
            await self._finish_with_exception(error)
            self._runner.cancel(self)  # type: ignore[arg-type]

    async def _room(self) -> None:
        """In a sender's turn: wait until the stream's queue has room, or the call has ended."""
        assert self._senders is not None
        if self._senders.full and not self._finished:
            await self._stream.room()
            self._senders.full = False

    async def _wait_for_room(self) -> None:
        """Wait until the next message could be queued."""
        if self._senders is not None and self._senders.blocked:
            async with self._senders.turn():
                await self._room()

    async def _send_through_hooks(self, message: Reply, compress: bool) -> None:
        if self._hooks.sees_messages and not self._finished:
            if self._hooks.sees_metadata and not self._headers_sent:  # they see the headers before the message
                await self._dispatch_headers()
            message = await self._hooks.sent(message)
        if self._finished:
            # Deliver the handler's pending cancellation here, and not in the cleanup that the error would start.
            await anyio.lowlevel.checkpoint()
            if self._trailers_sent:
                raise LocalProtocolError("cannot send a message: the call has already ended")
            self._check_open()
        self._queue(self._encode(message), compress)

    def _encode(self, message: Reply) -> bytes:
        if self._sent and not self._server_streaming:
            raise LocalProtocolError(f"{self.method} has a unary response, and its message was already sent")
        context = self._context
        try:
            data = context.codec.encode(message, self._reply_type)
        except MessageTypeError as error:
            raise MessageTypeError(error.expected, error.given, answer=True) from None
        if not isinstance(data, bytes):
            raise EncodeError(f"the codec encoded a message as {type(data).__name__}, not bytes")
        # The limit applies to the uncompressed size, which the client has to hold.
        limit = context.settings.max_send_message
        if limit is not None and len(data) > limit:
            text = f"the reply of {len(data)} bytes is larger than the limit of {limit} (max_send_message)"
            raise GRPCError(Status.RESOURCE_EXHAUSTED, text)
        return data

    def _queue(self, data: bytes, compress: bool) -> None:
        if not self._headers_sent:
            self._send_headers()
        if self._compression is not None and compress:
            data = codings.compress(data, self._compression)
        self._sent += 1
        if not self._stream.send(data):
            self._senders = self._senders or ResponseSenders()
            self._senders.full = True

    async def send_trailing_metadata(
        self,
        *,
        status: Status = Status.OK,
        status_message: str | None = None,
        status_details: Any = None,
        metadata: MetadataLike | None = None,
    ) -> None:
        """End the call with ``status``. Happens automatically when the handler returns or raises.

        Waits only for sends of other tasks that are still waiting for room.

        Args:
            status: The status code.
            status_message: The text that goes with it.
            status_details: Rich error details, as for :meth:`abort`.
            metadata: Sent in addition to :attr:`trailing_metadata`.

        Raises:
            LocalProtocolError: The call has already ended, or the status is OK and a unary response has no message.
        """
        self._context.timers.check_home("a call")
        if self._senders is not None:
            await self._senders.flush()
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
            if details is None and self._shed_as == (status, message) and self._hooks.built_in.has_standard_details:
                details = retry_details(status, message)
            template = NO_FIELDS if self._headers_sent else self._context.headers[None]
            lost = conclude(self._stream, template, status, message, details, extra)
            context = self._context
            if lost is not None and context.truncated_errors.count((self.method, lost[0]), context.timers.now()):
                _log.error("%s of %s could not be sent: %s", lost[0], self.method, lost[1])
        self._trailers_sent = True
        self._status = status, message
        if self._on_finished is not None:
            self._on_finished()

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
        self._context.timers.check_home("a call")
        self._trailers_sent = True
        self._stream.reset(self._cancel_code)
        if self._on_finished is not None:
            self._on_finished()

    def _check_open(self) -> None:
        failure = self._stream.failure
        if failure is not None:
            raise GRPCError(failure.status, failure.message)

    # --- the status that a handler's result implies ---

    async def _finish(self) -> None:
        """Send the trailers for a handler that has returned."""
        if self._senders is not None:
            await self._senders.flush()
            if self._finished:
                return
        # A unary response has exactly one message: OK without it would be a protocol error at the client.
        if not self._server_streaming and not self._sent:
            text = "the handler of %s returned without sending a response message"
            if self._context.chain is not None and not self._runner.handled:
                text = "an interceptor of %s returned without a response; it must 'await next(call)', or abort the call"
            _log.error(text, self.method)
            await self._finish_with_status(Status.UNKNOWN, HIDDEN)
            return
        if not self._sent and not self._runner.handled:
            # Not an error: an empty stream is a valid response, for example from a cache.
            _log.log(
                self._context.skipped_handlers.level(self._context.timers.now()),
                "an interceptor of %s returned without a response, so the client gets an empty stream; "
                "it must 'await next(call)', or 'await call.send_trailing_metadata()' if that is intended",
                self.method,
            )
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
        if self._senders is not None and self._senders.offered and not self._finished:
            await self._senders.flush()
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
            elif isinstance(error, RpcError):
                text = (
                    "the handler of %s failed with an RpcError, so its caller gets UNKNOWN; "
                    "to send that status, call current_call().abort(status, message)"
                )
            if not is_loop_shutdown(error):  # at loop shutdown the handler may be cancelled before its connection
                _log.error(text, self.method, exc_info=error)
                if self._report is not None:
                    self._report.handler_failed(error)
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
        self._dispatching_trailers = self._hooks_saw_trailers = True
        extra = await self._hooks.built_in.dispatch_trailing_metadata(metadata, status, message, details)
        self._dispatching_trailers = False
        return extra

    @property
    def _finished(self) -> bool:
        """Whether a status can no longer be sent: the trailers are out, or the stream has failed."""
        return self._trailers_sent or self._stream.failure is not None

    @property
    def _has_succeeded(self) -> bool:
        """Whether the status OK was sent."""
        return self._status is not None and self._status[0] is _OK

    def _log_late(self, error: BaseException) -> None:
        """Log a handler's exception after the end of its call, unless it is a cancellation or reports that end."""
        if not is_silent(error, GRPCError, LocalProtocolError):
            _log.error("the handler of %s failed after its call had ended", self.method, exc_info=error)

    def _shed_error(self, message: str = SHED, status: Status = Status.RESOURCE_EXHAUSTED) -> GRPCError:
        """Return the error of a call that is refused because of overload, before it was executed."""
        if status is Status.RESOURCE_EXHAUSTED:
            status = self._context.settings.overload_status
        self._shed_as = status, message
        return GRPCError(status, message)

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


@cache  # so that idle streams share the text
def _hint(when: str) -> str:
    return f" when {when}; set it earlier, or use ServerSettings(response_headers='first-reply')"
