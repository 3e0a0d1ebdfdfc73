"""One call of a client, in the shape of grpclib's client stream.

No cancel scope is held between two of the user's calls, so a call may be entered inside an async generator (PEP 789).
"""

from __future__ import annotations

import logging
from abc import ABC, abstractmethod
from collections.abc import AsyncIterable, Generator
from functools import cache
from typing import TYPE_CHECKING, Any, Final, Generic, Protocol, Self, TypeVar, cast

import anyio
import anyio.lowlevel
from multidict import MultiDict

from orbit_net._base.aio.backend import home
from orbit_net._base.aio.user_errors import is_cancelled, is_silent, reraise_fatal
from orbit_net._base.observe.topics import observed
from orbit_net._base.public import set_module
from orbit_net._rpc.client.interceptors import Interception
from orbit_net._rpc.client.response import CLOSED, Outcome, outcome_of
from orbit_net._rpc.codec.codec import decode_failure
from orbit_net._rpc.deadline import in_steps
from orbit_net._rpc.http2 import compression as codings
from orbit_net._rpc.http2.compression import decompress
from orbit_net._rpc.http2.deframer import CompressedMessage, MessageError
from orbit_net._rpc.http2.metadata import decode_metadata
from orbit_net._rpc.interceptor import Hooked
from orbit_net._rpc.transport.stream import Failure
from orbit_net.errors import CodecError, EncodeError, LocalProtocolError, RpcError
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
    from types import TracebackType

    from grpclib.const import Cardinality

    from orbit_net._rpc.client.call_context import CallContext
    from orbit_net._rpc.client.call_stats import CallReport
    from orbit_net._rpc.client.config.method_table import Method
    from orbit_net._rpc.client.retry.budget import HedgeTally
    from orbit_net._rpc.client.retry.call_stream import CallStream
    from orbit_net._rpc.client.retry.retry import RetriableCall
    from orbit_net._rpc.http2 import HeaderBlock
    from orbit_net._rpc.http2.metadata import Metadata
    from orbit_net._rpc.transport.socket import Peer

Reply = TypeVar("Reply")
_log = logging.getLogger("orbit_net.client")
Request = TypeVar("Request")


class ResponseReader(Hooked, ABC, Generic[Reply]):
    """What a :class:`~orbit_net.client.ClientStream` receives. At most one task receives at a time."""

    # What most calls never change is the class's: a small call has more attributes than steps.
    _requested = False
    _received = 0
    _headers_read = False
    _initial: Metadata | None = None
    _trailing: Metadata | None = None

    def __init__(
        self,
        context: CallContext,
        method: Method,
        attempt: RetriableCall,
        reply_type: type[Reply],
        *,
        client_streaming: bool,
        server_streaming: bool,
    ) -> None:
        self._context = context
        self._listeners = context.events.listeners
        self._method = method
        self._path = method.path
        self._attempt = attempt
        self._reply_type = reply_type
        self._client_streaming = client_streaming
        self._server_streaming = server_streaming

    @abstractmethod
    async def send_request(self, *, end: bool = False) -> None:
        """Send the request headers."""

    @property
    def initial_metadata(self) -> Metadata | None:
        """The metadata of the response headers; None until they arrived, empty for a trailers-only response."""
        stream = self._attempt.stream
        # Listeners may have changed it: then theirs is the one that counts.
        if self._initial is not None:
            return self._initial
        if stream is None or (stream.headers is None and stream.trailers is None):
            return None
        return MultiDict() if stream.headers is None else self._metadata(stream.headers)

    @property
    def trailing_metadata(self) -> Metadata | None:
        """The metadata of the trailers; None until they arrived."""
        if self._trailing is not None:
            return self._trailing
        stream = self._attempt.stream
        return None if stream is None or stream.trailers is None else self._metadata(stream.trailers)

    @property
    def status(self) -> Status | None:
        """How the call ended; None until then."""
        attempt = self._attempt
        return self._ending()[0] if attempt.over or attempt.closed or attempt.failure is not None else None

    def _metadata(self, block: HeaderBlock) -> Metadata:
        try:
            return decode_metadata(block.fields)
        except ValueError as error:
            raise self._attempt.fail(Failure(Status.INTERNAL, str(error))) from None

    @property
    def answered(self) -> bool:
        """Whether the server has ended the call, so that it wants no more messages."""
        attempt = self._attempt
        stream = attempt.stream
        return stream is not None and stream.ended and not attempt.may_begin_again(stream)

    @property
    def arrived(self) -> bool:
        """Whether the next message is here already."""
        stream = self._attempt.stream
        return stream is not None and bool(stream.inbox)

    async def recv_initial_metadata(self) -> None:
        """Wait for the response headers; :attr:`initial_metadata` is there then.

        Raises :class:`RpcError` when the call failed instead, or ended at once with a status other than OK.
        """
        while True:
            stream = await self._receiving()
            if stream.headers is not None:
                self._read_headers()
                if self._listeners:
                    await self._show(stream)
                return
            if not stream.ended and stream.failure is None:
                await stream.arrival()
            # Trailers alone: the end of the call, unless another attempt takes its place.
            elif not await self._attempt.begin_again(stream):
                if self._listeners:
                    await self._show(stream)
                self._finish_or_raise(stream)
                return

    async def recv_message(self) -> Reply | None:
        """Return the next message, or None after the last one of a call that ended with OK.

        Raises :class:`RpcError` when it ended otherwise.
        """
        while True:
            stream = self._attempt.stream
            # The rare case has a coroutine of its own, which most messages do without.
            if stream is None or self._attempt.failure is not None:
                stream = await self._receiving()
            data = await stream.receive()
            if stream.headers is not None and not self._headers_read:
                self._read_headers()
            # The end of a stream is that of the call, unless nothing of a response has come: then the call may have
            # another attempt (gRFC A6), and the message that is due arrives there.
            if data is None and await self._attempt.begin_again(stream):
                continue
            if self._listeners:
                await self._show(stream, ended=data is None)
            if data is not None:
                return await self._decode(data, stream)
            self._finish_or_raise(stream)
            return None

    async def recv_trailing_metadata(self) -> None:
        """Wait for the end of the call; :attr:`trailing_metadata` is there then. Messages not taken yet are dropped.

        Raises :class:`RpcError` for a status other than OK.
        """
        while True:
            stream = await self._receiving()
            # Taken and dropped, and not left where they are: room in the window comes back when a message is taken, and
            # without it the trailers behind the messages would not arrive.
            while await stream.receive() is not None:
                self._received += 1
            if stream.headers is not None:
                self._read_headers()
            if not await self._attempt.begin_again(stream):
                if self._listeners:
                    await self._show(stream)
                self._finish_or_raise(stream)
                return

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Reply:
        message = await self.recv_message()
        if message is None:
            raise StopAsyncIteration
        return message

    async def _decode(self, data: bytes, stream: CallStream) -> Reply:
        self._received += 1
        if self._received > 1 and not self._server_streaming:
            raise self._attempt.fail(Failure(Status.UNIMPLEMENTED, "a unary response came with more than one message"))
        # The class is the flag of its prefix: no further look at each message that is not compressed.
        if type(data) is CompressedMessage:
            data = self._decompress(data, stream)
        try:
            message = self._context.codec.decode(data, self._reply_type)
        except CodecError as error:
            raise self._attempt.fail(Failure(*decode_failure(f"the reply of {self._path}", error)), error) from error
        if self._listeners:
            message = await self._context.events.dispatch_reply(message)
        if self._hooks is not None:
            message = await self._hooks.received(message)
        return cast("Reply", message)

    def _decompress(self, data: bytes, stream: CallStream) -> bytes:
        """Inflate a message here, where the application takes it, and not where the connection is read."""
        encoding = None if stream.headers is None else stream.headers.encoding
        settings, limit = self._context.settings, self._method.max_receive
        if limit is None:
            limit = settings.max_receive_message
        try:
            message = decompress(data, encoding, settings.accept_compression, limit)
        except MessageError as error:
            reason = error.explain(limit, settings.max_receive_message, client=True)
            raise self._attempt.fail(Failure(error.status, reason)) from None
        if stream.meter is not None:
            stream.meter.on_inflated(len(message))
        return message

    async def _receiving(self) -> CallStream:
        """Return the stream to receive from. A full-duplex call may begin with receiving: that sends the headers."""
        if not self._requested:
            if not self._client_streaming and self._attempt.failure is None:
                raise LocalProtocolError("a unary request needs its message before there is anything to receive")
            await self.send_request()
        return await self._attempt.connected()

    def _read_headers(self) -> None:
        """Commit the call: there is a response."""
        self._headers_read = True
        self._attempt.replay.commit()

    async def _show(self, stream: CallStream, *, ended: bool = True) -> None:
        """Show headers, and trailers if this is the end, to the listeners, who may change the metadata."""
        if self._initial is None and (stream.headers is not None or stream.trailers is not None):
            initial = MultiDict() if stream.headers is None else self._metadata(stream.headers)
            self._initial = await self._context.events.dispatch_initial_metadata(initial)
        if ended and self._trailing is None and stream.trailers is not None:
            trailing = self._metadata(stream.trailers)
            self._trailing = await self._context.events.dispatch_trailing_metadata(trailing, self._finish())

    def _finish(self) -> Outcome:
        """Return how the ended call ended, with what the protocol adds: one reply is due for a unary call."""
        stream = self._attempt.stream
        assert stream is not None
        outcome = outcome_of(stream.trailers, stream.headers)
        # A response of the wrong cardinality (gRPC's statuscodes.md): UNIMPLEMENTED, made by the client.
        if outcome.status is Status.OK and not self._server_streaming and not self._received and not stream.inbox:
            return Outcome(Status.UNIMPLEMENTED, "a unary call ended with OK and without a message")
        return outcome

    def _finish_or_raise(self, stream: CallStream) -> None:
        if stream.failure is not None:
            raise self._attempt.lost(stream)
        outcome = self._finish()
        if self._attempt.report is not None:
            self._attempt.report.note_end(outcome)
        # Once a call: whoever asks for its end again must not give the tokens back again (gRFC A6, "Throttling").
        throttle = self._context.retries.throttle
        if throttle is not None and outcome.status is Status.OK and not self._attempt.over:
            throttle.succeeded()
        self._attempt.over = True
        if outcome.status is not Status.OK:
            raise self._rpc_error(outcome)

    def _rpc_error(self, outcome: Outcome) -> RpcError:
        trailers = self.trailing_metadata
        details = self._context.events.decode_details(outcome)
        unpack = _unpack if isinstance(details, bytes) else None
        return RpcError(outcome.status, outcome.message, details, trailing_metadata=trailers, unpack=unpack)

    def _ending(self) -> tuple[Status, str | None]:
        """Return the status and the text of a call that is being let go, for hooks."""
        attempt = self._attempt
        stream = attempt.stream
        # The user has left without asking how it ended, but it may have ended: a hook that counts is told that.
        if stream is not None and attempt.failure is None:
            if stream.failure is None and stream.ended:
                outcome = self._finish()
                return outcome.status, outcome.message
            attempt.failure = stream.failure
        if attempt.failure is None:
            return Status.CANCELLED, "the call was left before its end"
        error = attempt.error()
        if isinstance(error, RpcError):
            return error.status, error.message
        return Status.UNKNOWN, f"it was ended by {type(error).__name__}"


def _unpack(error: RpcError) -> Sequence[Any]:
    """Return the messages in the details of an error of a channel that has no codec for them."""
    from orbit_net._rpc.details import StatusDetailsCodec  # noqa: PLC0415 - few calls need its messages

    return StatusDetailsCodec().decode(error.status, error.message, error.details)


_GRACE: Final = 1.0
"""Seconds that an iterator has to close: the call is over, and its caller wants to go on."""
_BURST: Final = 64
"""Messages after which the other tasks get a turn: an iterable that is never waited for would keep them from it."""


class SendingCall(Protocol):
    """What a sender does with a call: :class:`~orbit_net.client.ClientStream` says what each means."""

    @property
    def method(self) -> str:
        """The path of the method, for the log."""

    @property
    def answered(self) -> bool:
        """Whether the server has ended the call, so that it wants no more messages."""

    async def send_message(self, message: Any) -> None:
        """Send one message."""

    async def end(self) -> None:
        """End the request."""

    def fail_by(self, error: BaseException) -> bool:
        """End the call because of ``error``; False, without an effect, when its end is settled."""


class RequestSender:
    """Runs in a task of the channel, so that it outlives no channel and is bound to no cancel scope of the caller.

    Its one cancel scope is entered before the iterator is begun and left after that is closed, because a generator may
    hold scopes of its own where it yields: one of ours that is entered then and left later would be left too early.
    """

    def __init__(self, call: SendingCall, messages: Iterable[Any] | AsyncIterable[Any]) -> None:
        self._call = call
        self._messages = messages
        self._home = home()
        self._scope = anyio.CancelScope()
        self._done = anyio.Event()
        self._stopped = False
        self._asking = False  # the iterator for its next message
        self._count = 0

    async def run(self) -> None:
        """Send everything and the end, then close the iterator, here, where it ran.

        A failing iterable ends the call with its error, whatever that is. Stops when the server has answered: nobody
        wants the rest. Raises only a KeyboardInterrupt or SystemExit that came when the call was over already.
        """
        try:
            with self._scope:
                if not self._stopped:
                    await self._send()
        except BaseException as error:
            if isinstance(error, anyio.get_cancelled_exc_class()) and is_cancelled():
                raise
            # Where somebody waits for the call, KeyboardInterrupt and SystemExit reach the program there.
            if not self._call.fail_by(_for_the_receiver(error)):
                reraise_fatal(error)
        finally:
            self._done.set()

    async def _send(self) -> None:
        messages = self._messages
        if isinstance(messages, AsyncIterable):
            source = aiter(messages)
            try:
                await self._send_all(source)
            finally:
                await self._close(getattr(source, "aclose", None))
        else:
            iterator = iter(messages)
            try:
                for message in iterator:
                    # The call is over: what the iterator has yet to give would be made for nobody.
                    if not await self._send_one(message):
                        return
                await self._end()
            finally:
                await self._close(iterator.close if isinstance(iterator, Generator) else None)

    async def _send_all(self, source: AsyncIterator[Any]) -> None:
        while True:
            self._asking = True
            try:
                message = await anext(source)
            except StopAsyncIteration:
                break
            finally:
                self._asking = False
            if not await self._send_one(message):
                return
        await self._end()

    async def _end(self) -> None:
        if not (self._stopped or self._call.answered):
            await self._sent(self._call.end())

    async def _send_one(self, message: Any) -> bool:
        self._count += 1
        if not self._count % _BURST:
            # A list of a million messages never waits where the server's window is large: the task that receives would
            # get its first turn at the end.
            await anyio.lowlevel.checkpoint()
        return not (self._stopped or self._call.answered) and await self._sent(self._call.send_message(message))

    async def _sent(self, sending: Awaitable[None]) -> bool:
        """Whether it was sent; if the call has failed, the receiving side reports it."""
        try:
            await sending
        except RpcError as error:
            self._call.fail_by(error)  # it may be a hook's, of which the receiving side knows nothing
            return False
        return True

    async def _close(self, close: Callable[[], Awaitable[None] | None] | None) -> None:
        """Close a generator now, and not when it is collected. What it raises comes too late to count."""
        if close is None:
            return
        scope = self._scope
        # The channel may be cancelling its tasks: the clean-up of the generator, which may have awaits of its own, is
        # to run all the same, for a bounded time.
        scope.shield = True
        scope.deadline = min(scope.deadline, anyio.current_time() + _GRACE)
        try:
            closing = close()
            if closing is not None:
                await closing
        except BaseException as error:  # noqa: BLE001 - there is nobody left to be told
            reraise_fatal(error)
            if not is_silent(error):
                _log.error("the request iterator of %s failed when it was closed", self._call.method, exc_info=True)

    def stop(self) -> None:
        """Stop sending: the call is being closed.

        An iterator that is waited for is cancelled. One that has yielded is closed as soon as what it gave has failed,
        which the end of the call sees to, unless a hook of the user's keeps it.
        """
        if not self._stopped:
            self._stopped = True
            # The garbage collector may close a call in another thread, or after its event loop has ended.
            self._home.call(self._interrupt)

    def _interrupt(self) -> None:
        if self._asking:
            self._scope.cancel()
        elif not self._done.is_set():
            self._scope.deadline = anyio.current_time() + _GRACE

    async def finish(self) -> None:
        """Wait until the iterator of a call that was closed is closed too, but no longer than a moment.

        Not to be cancelled.
        """
        # Shielded: this is called where the call is left, often because its task was cancelled, and what is left to be
        # done there is the closing of a generator.
        if not self._done.is_set():
            with anyio.CancelScope(shield=True), anyio.move_on_after(_GRACE):
                await self._done.wait()


def _for_the_receiver(error: BaseException) -> BaseException:
    """Return what may be raised in another task: no cancellation and no GeneratorExit, which would mean that one."""
    if not isinstance(error, (GeneratorExit, anyio.get_cancelled_exc_class())):
        return error
    kind = "GeneratorExit" if isinstance(error, GeneratorExit) else "foreign cancellation"
    wrapped = RuntimeError(f"the request iterator let a {kind} escape")
    wrapped.__cause__ = error
    return wrapped


@set_module("orbit_net.client")
class ClientStream(ResponseReader[Reply], Generic[Request, Reply]):
    """One call: an async context manager that sends messages of one type and receives messages of another.

    Made by :meth:`Channel.request <orbit_net.client.Channel.request>` or by a generated stub. Every operation raises
    :class:`~orbit_net.errors.RpcError` when the call has failed, with the status that the server sent or that the
    public status mapping gives; the call is over then. Leaving the block normally waits for the status of a call whose
    answer is due, and raises it unless it is OK; leaving it early or by an exception cancels the call (RST_STREAM).

    One task may receive while others send. Cancellation of any operation leaves the call usable, except while the
    interceptors of the channel open it: that ends the call.
    """

    _sender: RequestSender | None = None
    _interception: Interception | None = None
    _sent = 0

    def __init__(
        self,
        context: CallContext,
        method: Method,
        attempt: RetriableCall,
        cardinality: Cardinality,
        request_type: type[Request],
        reply_type: type[Reply],
    ) -> None:
        client_streaming, server_streaming = cardinality._value_  # ``value`` is a property, and takes 0.3 µs
        super().__init__(
            context, method, attempt, reply_type, client_streaming=client_streaming, server_streaming=server_streaming
        )
        self._request_type = request_type

    @property
    def method(self) -> str:
        """The path of the method: ``/package.Service/Method``."""
        return self._path

    @property
    def secure(self) -> bool:
        """Whether the channel encrypts what it sends (TLS)."""
        return self._context.secure

    @property
    def peer(self) -> Peer | None:
        """The other end of the connection, that of the last attempt; None until the request was sent."""
        return self._attempt.peer

    @property
    def hedging(self) -> HedgeTally | None:
        """What has become of the hedges of this call; None where the service config has no hedging policy for it."""
        return self._attempt.tally

    @property
    def sent(self) -> int:
        """How many messages were queued."""
        return self._sent

    def retype(self, message_type: type[Any]) -> bool:
        """Do :meth:`~orbit_net.interceptor.Hooked._retype`."""
        return self._retype(message_type, self._context.codec, self._listeners)

    async def send_request(self, *, end: bool = False) -> None:
        """Send the request headers; ``end`` says that no message will follow (client streaming only).

        Called by the first :meth:`send_message` where it was not called before. Waits until there is a connection with
        a free stream, in the order of asking. Raises :class:`RpcError` (UNAVAILABLE) when no connection can be made,
        and DEADLINE_EXCEEDED, without sending, when the time is up already.
        """
        if self._attempt.failure is not None:
            raise self._attempt.error()
        if self._requested:
            raise LocalProtocolError("the request was already sent")
        if end and not self._client_streaming:
            raise LocalProtocolError("a unary request needs one message before its end")
        if observed.calls is not None:
            self._report()
        chain = self._context.chain
        if chain is None:
            await self.start_request()
        elif self._interception is None:
            self._interception = Interception(self, self._attempt, self._context.timers)
            await self._interception.run(chain)
        else:
            # Full duplex: one task begins with sending, another with receiving. The interceptors run for the first.
            await self._interception.wait()
            await self._attempt.connected()
        if end:
            await self.end()

    async def start_request(self, *, more: bool = False) -> None:
        """Send the request headers, when the interceptors have had their say.

        ``more``: a message follows without an await between.
        """
        attempt = self._attempt
        if self._listeners:
            attempt.fields = await self._context.events.dispatch_request(self._path, attempt.fields, attempt.deadline)
        self._requested = True
        attempt.start(more=more)
        if attempt.stream is None:
            if attempt.report is not None:
                attempt.report.tell_delay()
            await attempt.connected()

    async def send_message(self, message: Request, *, end: bool = False, compress: bool = True) -> None:
        """Send one message; ``end`` says that it is the last. A unary request is ended by its only message.

        Returns when the message is queued, and waits while more than the high-water mark is queued on this call. A
        message that the server does not want any more, because it has answered OK already, is dropped. In a call that
        compresses, ``compress=False`` sends this message as it is. Raises :class:`EncodeError` when the message does
        not fit its type; the call goes on then.
        """
        data = None
        if not self._requested:
            if observed.calls is not None:
                self._report()
            if self._context.chain is None and self._hooks is None and not self._listeners:
                # Nobody is awaited between the two, so the headers can leave with the message.
                data = self._encode(message, compress=compress)
                await self.start_request(more=True)
            else:
                # Most of them wait for nothing: then both leave together too, and else when the first of them waits.
                first = self._send_first(message, end=end, compress=compress)
                await in_steps(first, self._gather, self._attempt.let_go)
                return
        if not self._client_streaming:
            if self._sent:
                raise LocalProtocolError("a unary request has one message, and it was already sent")
            end = True
        if self._attempt.replay.ended:
            raise LocalProtocolError("the request was already ended")
        if data is None:
            if self._listeners:
                message = await self._context.events.dispatch_message(message)
            if self._hooks is not None:
                message = await self._hooks.sent(message)
            data = self._encode(message, compress=compress)
        attempt = self._attempt
        stream = attempt.stream
        # The stream of the last message may have failed since: the call goes on on that of its next attempt, if it has
        # one. It may also have ended with OK before the request did, which is no error (gRPC over HTTP/2, "Responses").
        if stream is None or stream.failure is not None or stream.ended:
            stream = await self._stream_to_send()
            if stream is None:
                await anyio.lowlevel.checkpoint()  # a loop that goes on sending must not keep the others waiting
                return
        # Before the wait for room, like the record below: the message is on its way, and a wait that is cancelled does
        # not take it back. A retry that did not know of it would send a request with a hole.
        self._sent += 1
        replay = attempt.replay
        replay.ended = end
        if not replay.committed:
            replay.record(data)
        # Queued already; the wait is for the next one, so that a fast sender keeps to the window of a slow server.
        if not stream.send(data, end=end):
            await stream.room()

    def _report(self) -> None:
        """Tell observers that the call begins, and have them told the rest."""
        audience, attempt, context = observed.calls, self._attempt, self._context
        if audience is None or attempt.opener is not None or attempt.failure is not None:
            return
        # The library's own calls have no target: a question about the health of a server is none of the user's calls.
        if context.target is not None:
            intercepted = context.chain is not None
            attempt.opener = _reports()(audience, self._path, context.target, intercepted=intercepted)
            if attempt.opener.observers:  # and else it has header fields at most
                attempt.report = attempt.opener

    def _gather(self) -> None:
        self._attempt.gathering = True

    async def _send_first(self, message: Request, *, end: bool, compress: bool) -> None:
        await self.send_request()
        await self.send_message(message, end=end, compress=compress)

    def _encode(self, message: Request, *, compress: bool) -> bytes:
        data = self._context.codec.encode(message, self._request_type)
        if not isinstance(data, bytes):
            raise EncodeError(f"the codec made {type(data).__name__} of a message, not bytes")
        limit = self._method.max_send
        # Before compression: the limit is for messages, and the receiver's holds for what they are inflated to.
        if limit is not None and len(data) > limit:
            name = "max_send_message" if limit == self._context.settings.max_send_message else "maxRequestMessageBytes"
            text = f"the message of {len(data)} bytes is larger than the limit of {limit} ({name})"
            raise self._attempt.fail(Failure(Status.RESOURCE_EXHAUSTED, text))
        compression = self._method.compression
        return codings.compress(data, compression) if compression is not None and compress else data

    async def end(self) -> None:
        """End the request, which may have had no message at all; a unary one has been ended by its message."""
        if not self._client_streaming:
            if not self._sent:
                raise LocalProtocolError("a unary request needs one message before its end")
            return
        if not self._requested:
            await self.send_request(end=True)
            return
        if self._attempt.replay.ended:
            raise LocalProtocolError("the request was already ended")
        stream = self._attempt.stream
        if stream is None or stream.failure is not None or stream.ended:
            stream = await self._stream_to_send()
        self._attempt.replay.ended = True
        if stream is not None:
            stream.send_end()

    def start_sender(self, messages: Iterable[Request] | AsyncIterable[Request]) -> RequestSender:
        """Send all ``messages`` and the end of the request from a task of the channel, while this one receives.

        What the iterable raises cancels the call and is raised by the next operation that receives. The sender stops
        when the call is over.
        """
        sender = self._sender = RequestSender(self, messages)
        self._context.spawn(sender.run)
        return sender

    async def reply_to(self, messages: Iterable[Request] | AsyncIterable[Request]) -> Reply:
        """Make a client-streaming call from its beginning to its end: send ``messages``, return the one reply.

        The call ends when the response does, whatever the iterator of ``messages`` is at: it runs in a task of the
        channel and is closed there, which is waited for (a second at most). What it raises is raised here.
        """
        sender = None
        try:
            async with self:
                await self.send_request()
                sender = self.start_sender(messages)
                reply = await self.recv_message()
                await self._recv_status()
        finally:
            if sender is not None:
                await sender.finish()
        assert reply is not None  # a call without its one reply has raised
        return reply

    async def _stream_to_send(self) -> CallStream | None:
        """Return a stream that takes messages, of a further attempt if need be; None when none is wanted."""
        while True:
            stream = await self._attempt.connected()
            if stream.failure is None and not stream.ended:
                return stream
            if not await self._attempt.begin_again(stream):
                if stream.failure is None and self._finish().status is Status.OK:
                    if self._attempt.closed:
                        raise RpcError(CLOSED.status, CLOSED.message)
                    return None
                self._finish_or_raise(stream)

    async def cancel(self) -> None:
        """Cancel the call: the server is told by RST_STREAM, and what arrived is dropped. Does not wait."""
        self._attempt.end_by(Failure(Status.CANCELLED, "the call was cancelled by its caller", urgent=True))
        self._attempt.over = True
        # Interceptors may wait for anything, a token say: they must not go on for a call that nobody has any more.
        if self._interception is not None:
            self._interception.stop()

    def fail_by(self, error: BaseException) -> bool:
        """End the call because its request iterator raised ``error``, which the receiving side raises again.

        Return False, without an effect, for a call whose end is settled.
        """
        attempt = self._attempt
        if attempt.over or attempt.closed or attempt.failure is not None:
            return False
        attempt.raised = error
        attempt.end_by(Failure(Status.CANCELLED, "the request iterator failed", urgent=True), error)
        return True

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            if kind is None and self._requested and not self._attempt.over:
                # A unary call has everything by now, so it leaves without a step of the scheduler. Listeners are
                # awaited, so they take the other path.
                stream = self._attempt.stream
                done = stream is not None and stream.headers is not None and stream.ended and not stream.inbox
                if stream is not None and done and self._attempt.failure is None and not self._listeners:
                    self._finish_or_raise(stream)
                else:
                    await self._await_status()
        finally:
            self.close()

    async def _await_status(self) -> None:
        """Wait for the status where it is due; a stream of replies that was left early is cancelled instead."""
        stream = self._attempt.stream
        if self._attempt.replay.ended and (self._client_streaming or not self._server_streaming):
            await self._recv_status()
        elif stream is not None and not stream.inbox and (stream.ended or stream.failure is not None):
            await self.recv_trailing_metadata()

    async def _recv_status(self) -> None:
        """Wait for the end of the call, and see to it that nothing came which the method does not have."""
        await self.recv_trailing_metadata()
        if self._received > 1 and not self._server_streaming:
            raise self._attempt.fail(Failure(Status.UNIMPLEMENTED, "a unary response came with more than one message"))

    def close(self) -> None:
        """Let go of the call at once, cancelling what is still open. Does not wait, may be called more than once."""
        if self._sender is not None:
            self._sender.stop()
            self._sender = None  # the two would hold each other
        if self._interception is not None:
            self._interception.stop()
            self._interception = None  # likewise
        report = self._attempt.report
        if report is not None:
            self._attempt.report = None
            if report.until is None or self._attempt.failure is not None:
                report.ending = self._ending()
        if self._hooks is not None:
            self._hooks.ended(*self._ending())
        try:
            self._attempt.close()
        finally:
            if report is not None:
                report.end()

    def __repr__(self) -> str:
        attempt = self._attempt
        state = "over" if attempt.over else "open" if attempt.stream else "waiting" if self._requested else "new"
        return f"<ClientStream {self._path} {state}, {self._sent} sent, {self._received} received>"


@cache
def _reports() -> type[CallReport]:
    """Load what tells observers, once; most programs have none."""
    from orbit_net._rpc.client.call_stats import CallReport  # noqa: PLC0415 - the reason is above

    return CallReport
