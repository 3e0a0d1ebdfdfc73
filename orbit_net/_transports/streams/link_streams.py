"""The gRPC streams on one connection of a link: one for each credential of its callers.

A server judges a call by its headers: its interceptors admit it and set its variables, and a proxy may do so too. So an
invocation travels only on a stream that was opened with its own credential. That needs no help from the server, which
cannot tell a renewed token from another user's. Most links have one credential, and so one stream.

The invocations of one actor keep their order across streams. One is held while an earlier one on another stream may be
unread. A server reads a stream in order, so its response to a *barrier*, an info request behind the earlier one, ends
the wait. If a balancer has sent the streams to different nodes, only the earlier one's own response does.
"""

from __future__ import annotations

from contextlib import suppress
from math import inf
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import anyio

from orbit_net._base.aio.backend import current_backend
from orbit_net._transports.streams.batches import BatchWriter, results_in
from orbit_net._transports.streams.caller_credentials import opening_with
from orbit_net._transports.streams.failure import refusal
from orbit_net._transports.streams.handshake import BATCH_FORMAT, BATCHES, DRAINED, HANDSHAKE_ID, STAYS
from orbit_net._transports.streams.sizes import check_request
from orbit_net._transports.streams.wire_message import WireMessage, is_retyped, writer_for
from orbit_net.errors import ConfigurationError, ConnectionLost, EncodeError, OrbitError, RpcError
from orbit_net.model import Invocation, InvocationValue
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection

    from anyio.abc import TaskGroup

    from orbit_net._base.aio.tasks import Signal
    from orbit_net._transports.streams.caller_credentials import CallerCredentials, Credential
    from orbit_net._transports.streams.handshake import Handshake
    from orbit_net._transports.streams.link_queues import AdmissionQueue, InFlight
    from orbit_net._transports.streams.pending_invocation import PendingInvocation
    from orbit_net.client import ClientStream
    from orbit_net.model import NodeId

    Carry = Callable[[ClientStream[Any, Any], NodeId | None], Awaitable["StreamEnd"]]

MAX_STREAMS: Final = 32
"""Streams beyond which the idle ones are closed. A server's default limit for a connection is 100."""
IDLE_TIMEOUT: Final = 10.0
"""Seconds after which an unused stream is closed, unless it is the only one."""

_TRANSIENT: Final = (Status.UNAVAILABLE, Status.DEADLINE_EXCEEDED, Status.CANCELLED, Status.RESOURCE_EXHAUSTED)
"""Failures to open a stream that are no judgement of its credential."""


class StreamEnd(NamedTuple):
    """Why a stream has ended, or has not opened. ``rejection`` is the error with which the server has refused it."""

    reason: OrbitError
    is_drained: bool = False
    peer_stays: bool = False
    rejection: RpcError | None = None


class LinkStream:
    """An open stream to ``node``, which is None if the peer has not identified itself.

    Attributes:
        unanswered: The ``actor`` of each request in flight here, by message ID. :class:`InFlight` removes them.
        read: The IDs of requests that the peer is known to have read.
        before_barrier: The IDs of the requests in front of the barrier in flight, or None without one.
        is_open: False once it has ended, or is being closed.
        takes_batches: Whether the peer reads batches, and nothing here must see each message.
    """

    __slots__ = ("before_barrier", "call", "is_open", "node", "read", "takes_batches", "unanswered", "used_at", "write")

    def __init__(self, call: ClientStream[Any, Any], node: NodeId | None, now: float) -> None:
        self.call = call
        self.write = writer_for(call)
        call.batch_writes = True
        headers = call.initial_metadata
        self.takes_batches = headers is not None and headers.get(BATCHES) == BATCH_FORMAT and is_retyped(self.write)
        self.node = node
        self.unanswered: dict[int, int | None] = {}
        self.read: Collection[int] = ()
        self.before_barrier: Collection[int] | None = None
        self.used_at = now
        self.is_open = True


class LinkStreams:
    """The send loop and the receive loops of one connection, which lasts while any of its streams is open.

    Args:
        peer: The peer's name, for errors.
        in_flight: The link's requests.
        admission: Those that wait for capacity.
        handshake: The link's handshake.
        work: Set when there may be something to send.
        credentials: The source of the link's own credential.
        max_message: Maximum bytes of a request.
        connect: Opens a stream, passes it and its node to a function, and returns how it has ended.
        settle: Handles the end of a stream other than the last, given the IDs of its unanswered requests.
        fail_unsent: Fails the queued requests, after a stream has failed to open.
    """

    def __init__(
        self,
        peer: str,
        in_flight: InFlight,
        admission: AdmissionQueue,
        handshake: Handshake,
        work: Signal,
        *,
        credentials: CallerCredentials,
        max_message: int,
        connect: Callable[[Carry], Awaitable[StreamEnd]],
        settle: Callable[[StreamEnd, Collection[int]], None],
        fail_unsent: Callable[[OrbitError], None],
    ) -> None:
        self._peer = peer
        self._in_flight = in_flight
        self._admission = admission
        self._handshake = handshake
        self._work = work
        self._credentials = credentials
        self._max_message = max_message
        self._connect = connect
        self._settle = settle
        self._fail_unsent = fail_unsent
        self._now = current_backend().clock
        self._streams: dict[Credential, LinkStream] = {}
        self._opening: set[Credential] = set()
        self._needs_barrier: LinkStream | None = None
        self._next_sweep = 0.0
        self._sending = anyio.CancelScope()
        self._tasks: TaskGroup
        self._end: StreamEnd | None = None

    async def run(self, credential: Credential, on_open: Callable[[], None]) -> StreamEnd:
        """Open the first stream with ``credential``, and serve until the last one ends. Return how that has ended."""

        def start() -> None:
            on_open()
            self._tasks.start_soon(self._send)

        async with anyio.create_task_group() as self._tasks:
            await self._serve(credential, start)
        assert self._end is not None
        return self._end

    # --- one stream ------------------------------------------------------------------------------

    async def _serve(self, credential: Credential, start: Callable[[], None] | None = None) -> None:
        """Open a stream and receive its responses. Only the first has ``start``, to call once it is open."""
        has_opened, is_last = False, start is not None

        async def carry(call: ClientStream[Any, Any], node: NodeId | None) -> StreamEnd:
            nonlocal has_opened, is_last
            has_opened = True
            self._opening.discard(credential)
            stream = self._streams[credential] = LinkStream(call, node, self._now())
            if start is not None:
                start()
            self._work.set()
            try:
                end = _end_of(call, await self._receive(stream), self._peer)
            except BaseException:  # from a hook. The connection ends, since only that accounts for every request
                is_last = True
                self._sending.cancel()
                raise
            is_last = self._remove(credential, stream, end)
            return end

        opening_with.set(credential)
        end = await self._connect(carry)
        if is_last:
            self._end = self._end or end
            self._tasks.cancel_scope.cancel()
        elif not has_opened:
            self._opening.discard(credential)
            self._on_refusal(credential, end)

    async def _receive(self, stream: LinkStream) -> OrbitError:
        in_flight = self._in_flight
        vary = self._credentials.vary
        try:
            while True:
                received = await stream.call.recv_message()
                if received is None:
                    return ConnectionLost(f"{self._peer} ended the stream")
                if received.message_id in stream.unanswered:
                    pending = in_flight.answered(received.message_id)
                    assert pending is not None
                    pending.read(received, self._peer)
                elif received.batch:
                    self._take_results(stream, received.batch)
                else:  # a handshake, a barrier or a late response
                    self._handshake.late(received)
                    if received.message_id == HANDSHAKE_ID and stream.before_barrier is not None:
                        stream.read, stream.before_barrier = stream.before_barrier, None
                        self._work.set()
                    continue
                if in_flight.closed and not in_flight:
                    return ConnectionLost(f"{self._peer} has shut down")
                if self._admission.waiting:
                    self._admission.advance()
                if vary and (in_flight.queued or len(self._streams) > 1):  # held requests, idle streams
                    self._work.set()
        except OrbitError as error:
            return error

    def _take_results(self, stream: LinkStream, batch: str) -> None:
        source, results = results_in(batch)
        for number, value in results:
            if number in stream.unanswered:  # otherwise its caller has left
                pending = self._in_flight.answered(number)
                assert pending is not None
                pending.answer(InvocationValue(value), source)

    def _remove(self, credential: Credential, stream: LinkStream, end: StreamEnd) -> bool:
        """Handle the end of a stream. Return whether it ends the connection."""
        if self._streams.get(credential) is not stream:  # it was closed as idle
            return False
        stream.is_open = False
        del self._streams[credential]
        if not self._streams or (self._in_flight.closed and not self._in_flight):
            self._sending.cancel()
            return True
        self._settle(end, list(stream.unanswered))
        self._admission.advance()
        self._work.set()
        return False

    def _on_refusal(self, credential: Credential, end: StreamEnd) -> None:
        """Fail the requests that have waited for a further stream, which has not opened."""
        rejection = end.rejection
        if rejection is None or rejection.status in _TRANSIENT:
            self._close_idle(inf)  # they may be what fills the server's limit of streams
            self._fail_unsent(end.reason)
        else:
            answer = refusal(f"the invocation was not run: {rejection.status.name}: {rejection.message}")
            for pending in [each for each in self._in_flight.waiting() if each.credential == credential]:
                self._in_flight.withdraw(pending.message.message_id)
                pending.answer(answer)
        self._admission.advance()
        self._work.set()

    def _close_idle(self, used_before: float) -> None:
        """Half-close idle streams: those last used before a time, and the oldest beyond :data:`MAX_STREAMS`."""
        idle = {stream: credential for credential, stream in self._streams.items() if not stream.unanswered}
        for stream in sorted(idle, key=attrgetter("used_at")):
            has_room = len(self._streams) + len(self._opening) <= MAX_STREAMS
            if len(self._streams) == 1 or (has_room and stream.used_at >= used_before):
                return
            del self._streams[idle[stream]]
            stream.is_open = False
            self._tasks.start_soon(_half_close, stream.call)

    # --- sending ---------------------------------------------------------------------------------

    async def _send(self) -> None:
        in_flight, vary = self._in_flight, self._credentials.vary
        stream: LinkStream | None
        with self._sending:
            while self._streams:  # a cancellation does not stop a task that has been woken already
                if in_flight.forsaken:
                    stream, number = in_flight.forsaken.popleft()
                    if not self._handshake.unidentified:
                        await self._notify(stream, WireMessage.withdrawal(number))
                    continue
                if vary:
                    pending, stream = self._choose()
                else:
                    pending, stream = in_flight.first(), self._streams[()]
                if pending is None or stream is None or not stream.is_open:
                    await self._send_no_request()
                    continue
                if vary and not pending.credential and isinstance(pending.message.content, Invocation):
                    await self._give_own_credential(pending)
                    continue
                stream.used_at = now = self._now()
                if stream.takes_batches and (batch := self._take_batch(pending, stream, now)) is not None:
                    await self._notify(stream, batch)
                    self._admission.advance()
                    continue
                in_flight.take(pending, stream)
                try:
                    message = pending.wire(now, unidentified=self._handshake.unidentified)
                    check_request(message, self._max_message)
                    await stream.call.send_message(stream.write(message))
                except (ConfigurationError, EncodeError, ValueError) as error:  # text that protobuf cannot encode
                    in_flight.answered(pending.message.message_id)
                    pending.undelivered(ConfigurationError(f"the invocation cannot be sent: {error}"))
                except OrbitError:
                    stream.is_open = False  # its receive loop gets the same error
                if self._admission.waiting:
                    self._admission.advance()

    def _take_batch(self, first: PendingInvocation, stream: LinkStream, now: float) -> WireMessage | None:
        """Take the next requests for a stream, up to one that must travel alone. None if the ``first`` must."""
        in_flight = self._in_flight
        writer = BatchWriter()
        pending: PendingInvocation | None = first
        # A batch has no fields for a lease, or for the client of a forwarded request.
        while pending is not None and not (writer.is_full or pending.lease or pending.client):
            if not writer.add(pending.message, pending.timeout_ms(now)):
                break
            in_flight.take(pending, stream)
            pending = self._next_for(stream) if self._credentials.vary else in_flight.first()
        return None if pending is first else writer.batch()

    def _next_for(self, stream: LinkStream) -> PendingInvocation | None:
        """Return the next request, if it has the credential of this stream."""
        pending, its_stream = self._choose()
        return pending if pending is not None and its_stream is stream and pending.credential else None

    async def _send_no_request(self) -> None:
        """Send a barrier if one is needed. Otherwise close idle streams, and wait for work."""
        stream, self._needs_barrier = self._needs_barrier, None
        if stream is not None:
            stream.before_barrier = set(stream.unanswered)
            await self._notify(stream, self._handshake.request())
            return
        if len(self._streams) > 1:
            now = self._now()
            if now >= self._next_sweep or len(self._streams) + len(self._opening) > MAX_STREAMS:
                self._next_sweep = now + IDLE_TIMEOUT
                self._close_idle(now - IDLE_TIMEOUT)
        await self._work.wait()

    async def _notify(self, stream: LinkStream, message: WireMessage) -> None:
        try:
            if stream.is_open:
                await stream.call.send_message(stream.write(message))
        except OrbitError:
            stream.is_open = False  # its receive loop gets the same error

    async def _give_own_credential(self, pending: PendingInvocation) -> None:
        """Give the link's current credential to an invocation without a caller here, such as a forwarded one."""
        try:
            pending.credential = await self._credentials.fetch_own()
        except RpcError as error:
            self._in_flight.withdraw(pending.message.message_id)
            pending.undelivered(error)
            self._admission.advance()

    def _choose(self) -> tuple[PendingInvocation, LinkStream] | tuple[None, None]:
        """Return the first request that can be sent now, and its stream. Start to open the streams that others need."""
        held: set[int | None] = set()
        for pending in self._in_flight.waiting():
            content, credential = pending.message.content, pending.credential
            if pending.actor is None and isinstance(content, Invocation):
                pending.actor = hash(content.reference)  # a collision only costs a barrier
            if pending.actor in held:
                continue
            stream = self._streams.get(credential) if credential else next(reversed(self._streams.values()))
            if stream is None:
                if credential not in self._opening:
                    self._opening.add(credential)
                    self._tasks.start_soon(self._serve, credential)
            elif stream.is_open and (len(self._streams) == 1 or not credential or self._is_in_order(pending, stream)):
                return pending, stream
            held.add(pending.actor)
        return None, None

    def _is_in_order(self, pending: PendingInvocation, stream: LinkStream) -> bool:
        """Return whether a request would overtake no invocation of its actor. If it would, ask for a barrier."""
        for other in self._streams.values():
            if other is stream or other.node is None or pending.actor not in other.unanswered.values():
                continue
            if other.node != stream.node or not other.is_open:
                return False
            if any(actor == pending.actor and number not in other.read for number, actor in other.unanswered.items()):
                if other.before_barrier is None:
                    self._needs_barrier = other
                return False
        return True

    def __repr__(self) -> str:
        return f"<LinkStreams to {self._peer}, {len(self._streams)} open>"


def _end_of(call: ClientStream[Any, Any], reason: OrbitError, peer: str) -> StreamEnd:
    trailers = call.trailing_metadata
    if trailers is None:
        return StreamEnd(reason)
    is_drained = trailers.get(DRAINED) == "drained"
    if is_drained and isinstance(reason, RpcError):  # without a handshake, a drain may end with an error
        reason = ConnectionLost(f"{peer} ended the stream")
    return StreamEnd(reason, is_drained, STAYS in trailers)


async def _half_close(call: ClientStream[Any, Any]) -> None:
    with suppress(OrbitError):  # it has ended meanwhile
        await call.end()
