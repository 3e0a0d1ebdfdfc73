"""The receiving half of a client's call: headers, messages, trailers, and what they mean together."""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import TYPE_CHECKING, Any, Generic, Self, TypeVar, cast

from multidict import MultiDict

from orbit_net._rpc.client.response import Outcome, outcome_of
from orbit_net._rpc.codec.codec import decode_failure
from orbit_net._rpc.http2.compression import decompress
from orbit_net._rpc.http2.deframer import CompressedMessage, MessageError
from orbit_net._rpc.http2.metadata import decode_metadata
from orbit_net._rpc.interceptor import Hooked
from orbit_net._rpc.transport.stream import Failure
from orbit_net.errors import CodecError, LocalProtocolError, RpcError
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._rpc.client.call_context import CallContext
    from orbit_net._rpc.client.config.method import Method
    from orbit_net._rpc.client.retry.call_stream import CallStream
    from orbit_net._rpc.client.retry.retriable_call import RetriableCall
    from orbit_net._rpc.http2 import HeaderBlock
    from orbit_net._rpc.http2.metadata import Metadata


Reply = TypeVar("Reply")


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
