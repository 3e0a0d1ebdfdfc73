"""One call of a client, in the shape of grpclib's client stream.

No cancel scope is held between two of the user's calls, so a call may be entered inside an async generator (PEP 789).
"""

from __future__ import annotations

from functools import cache
from typing import TYPE_CHECKING, Any, Generic, Self, TypeVar

import anyio.lowlevel

from orbit_net._base.observe.topics import observed
from orbit_net._base.public import set_module
from orbit_net._rpc.client.interception import Interception
from orbit_net._rpc.client.request_sender import RequestSender
from orbit_net._rpc.client.response import CLOSED
from orbit_net._rpc.client.response_reader import ResponseReader
from orbit_net._rpc.deadline import in_steps
from orbit_net._rpc.http2 import compression as codings
from orbit_net._rpc.transport.stream import Failure
from orbit_net.errors import EncodeError, LocalProtocolError, RpcError
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import AsyncIterable, Iterable
    from types import TracebackType

    from grpclib.const import Cardinality

    from orbit_net._rpc.client.call_context import CallContext
    from orbit_net._rpc.client.call_report import CallReport
    from orbit_net._rpc.client.config.method import Method
    from orbit_net._rpc.client.retry.call_stream import CallStream
    from orbit_net._rpc.client.retry.hedge_tally import HedgeTally
    from orbit_net._rpc.client.retry.retriable_call import RetriableCall
    from orbit_net._rpc.transport.socket import Peer


Request = TypeVar("Request")
Reply = TypeVar("Reply")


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
    from orbit_net._rpc.client.call_report import CallReport  # noqa: PLC0415 - the reason is above

    return CallReport
