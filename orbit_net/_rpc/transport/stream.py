"""One HTTP/2 stream as a call sees it: what arrived, and the two things that a task may wait for."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, Protocol

import anyio
import anyio.lowlevel
from h2.errors import ErrorCodes

from orbit_net._base.public import set_module
from orbit_net._rpc.http2.deframer import PREFIX_SIZE
from orbit_net._rpc.http2.stream import Phase
from orbit_net.errors import LocalProtocolError
from orbit_net.status import status_from_reset

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from grpclib.const import Status

    from orbit_net._rpc.http2 import Connection as Wire
    from orbit_net._rpc.http2.header_block import Field, HeaderBlock
    from orbit_net._rpc.http2.hpack import HeaderTemplate
    from orbit_net._rpc.transport.late_answers import LateAnswers
    from orbit_net._rpc.transport.socket import Peer
    from orbit_net._rpc.transport.writer import Writer


_BURST: Final = 64
"""Messages that a loop may take from the buffer before the other tasks get a turn."""


@set_module("orbit_net.net")
@dataclass(frozen=True, slots=True)
class Failure:
    """Why a stream ended before its proper end.

    ``unprocessed``: the peer's application never saw it. ``unsent``: not even its headers left us for the transport.
    ``error_code`` is that of the RST_STREAM, where one came. ``urgent``: what has arrived is no longer wanted either.
    """

    status: Status
    message: str
    error_code: int | None = None
    unprocessed: bool = False
    unsent: bool = False
    urgent: bool = False


class Waiter(Protocol):
    """What is told that something arrived; an :class:`anyio.Event` is one."""

    def set(self) -> None:
        """Take notice. Called by the connection's reader: it must not block, and not use the connection."""


class StreamWatcher(Protocol):
    """Who wants to know how calls end: what chooses among connections."""

    def released(self, stream: Stream) -> None:
        """The call of ``stream`` is over; ``trailers`` and ``failure`` say how. Must not block."""


class StreamMeter(Protocol):
    """Counts bytes: :class:`Meter`, for observers; ``tells`` of each message if they want to know.

    ``ends``: whether the end of the stream is that of something, so that it is told of it.

    None of it may block.
    """

    sent_bytes: int
    received_bytes: int
    tells: bool
    ends: bool

    def on_sent(self, message: bytes) -> None:
        """``message`` was queued, and its bytes were counted."""

    def on_received(self, message: bytes) -> None:
        """``message`` was taken, and its bytes were counted."""

    def on_inflated(self, size: int) -> None:
        """The message that was taken last has ``size`` bytes without its compression."""

    def on_released(self, stream: Stream) -> None:
        """The call of ``stream`` is over."""


class StreamConnection(Protocol):
    """What a stream asks of the :class:`orbit_net.net.Connection` that carries it.

    ``peer`` is the other end, ``closed`` whether the connection is over, ``wake_writer()`` to be called when something
    was queued on the ``wire``.
    """

    wire: Wire
    writer: Writer
    peer: Peer
    closed: bool
    wake_writer: Callable[[], None]
    late_answers: LateAnswers

    def release(self, stream: Stream) -> None:
        """Forget a stream whose call is over."""


@set_module("orbit_net.net")
class Stream:
    """State that the connection's reader fills and one call consumes.

    Nothing here raises for a failed stream: ``failure`` says so, and the call turns it into its own error. At most one
    task may wait to receive; any number may wait for room to send.
    """

    __slots__ = (
        "_burst",
        "_room",
        "_waiter",
        "connection",
        "ended",
        "failure",
        "headers",
        "id",
        "inbox",
        "meter",
        "on_failure",
        "released",
        "trailers",
        "watcher",
    )

    def __init__(self, connection: StreamConnection, stream_id: int) -> None:
        self.connection = connection
        self.id = stream_id
        self.headers: HeaderBlock | None = None
        self.trailers: HeaderBlock | None = None
        self.ended = False
        self.failure: Failure | None = None
        self.inbox: deque[bytes] = deque()
        self.on_failure: Callable[[], None] | None = None
        self.released = False
        self.watcher: StreamWatcher | None = None
        self.meter: StreamMeter | None = None
        self._burst = 0
        self._waiter: Waiter | None = None
        self._room: anyio.Event | None = None

    # --- called by the connection's reader -------------------------------------------------------

    def wake(self) -> None:
        """Let the receiving task look again."""
        waiter = self._waiter
        if waiter is not None:
            waiter.set()

    def make_room(self) -> None:
        """Let the sending tasks go on."""
        if self._room is not None:
            self._room.set()
            self._room = None

    def _wake_senders(self) -> None:
        """Let the sending tasks find that it is over."""
        self.make_room()
        writer = self.connection.writer
        if writer.send_waiters:
            writer.wake_all(self.id)

    def fail(self, failure: Failure) -> None:
        """End the stream; what arrived before stays readable unless the failure is urgent.

        A client whose response is complete has nothing left to fail; a server may still have to answer.
        """
        complete = self.ended and self.connection.wire.client
        # The first failure is the reason; what follows is its consequence. A response that is here in
        # full is the call's result, even if the connection is lost before the call has looked (gRPC:
        # trailers end a call, nothing else does).
        if self.failure is not None or (complete and not failure.urgent):
            return
        self.failure = failure
        if failure.urgent:
            self.inbox.clear()
        self.wake()
        self._wake_senders()
        if self.on_failure is not None:
            self.on_failure()

    # --- called by the call ----------------------------------------------------------------------

    async def arrival(self) -> None:
        """Wait until something arrives: a message, headers, the end or a failure; or until the stream is released.

        Cancellation: nothing is lost; the next call waits again.
        """
        if self._waiter is not None:
            raise LocalProtocolError("another task is already receiving from this call")
        if self.released:
            return
        connection = self.connection
        if connection.wire.expect_message(self.id):
            connection.wake_writer()
        # One event a wait, and only where there is nothing to take: a stream
        # that is read as fast as it comes makes none.
        event = self._waiter = connection.writer.new_event()
        try:
            await event.wait()
        finally:
            self._waiter = None

    def watch(self, waiter: Waiter | None) -> None:
        """Tell ``waiter`` of each arrival, or nobody any more; while there is one, no task may wait to receive."""
        # A hedged call listens to several streams and looks at all of them when one has something.
        self._waiter = waiter

    async def receive(self) -> bytes | None:
        """Return the next message, or None when there will be none; look at ``failure`` and ``released`` then.

        Returns without waiting when a message is there, and gives other tasks a turn every 64 messages.
        """
        inbox = self.inbox
        if inbox:
            self._burst += 1
            if self._burst >= _BURST:
                self._burst = 0
                # A loop over buffered messages never waits, and would keep every other
                # task, the connection's reader among them.
                await anyio.lowlevel.checkpoint()
                if not inbox:  # an urgent failure came in the meantime
                    return None
        else:
            while not inbox:
                if self.ended or self.failure is not None or self.released:
                    return None
                await self.arrival()
            self._burst = 0
        message = inbox.popleft()
        # Here and not on arrival: the window bounds what waits unread (RFC 9113 §5.2),
        # and so the peer sends as fast as we read.
        if self.connection.wire.return_credit(self.id, len(message) + PREFIX_SIZE):
            self.connection.wake_writer()
        meter = self.meter
        if meter is not None:
            # Counted here, and not there: most observers want the sums alone, which then take no call for each message.
            meter.received_bytes += len(message)
            if meter.tells:
                meter.on_received(message)
        return message

    def send_headers(self, template: HeaderTemplate, extra: Sequence[Field] = ()) -> None:
        """Queue response headers."""
        self.connection.wire.send_headers(self.id, template, extra)
        self.connection.wake_writer()

    def send(self, message: bytes, *, end: bool = False) -> bool:
        """Queue a message; False when the caller should wait for :meth:`room` before the next."""
        has_room = self.connection.wire.send_message(self.id, message, end=end)
        self.connection.wake_writer()
        meter = self.meter
        if meter is not None:
            meter.sent_bytes += len(message)
            if meter.tells:
                meter.on_sent(message)
        return has_room

    @property
    def crowded(self) -> bool:
        """Whether so much is queued on the connection that a message has to wait for its :meth:`turn`.

        For what a server sends: its replies are many streams that one client may have stopped to read, and the sum of
        what each may queue knows no bound. A client's requests are bounded by who makes the calls, and wait for
        :meth:`room` alone.
        """
        outbox = self.connection.wire.outbox
        return outbox.data_size >= outbox.high_water

    @property
    def queued_bytes(self) -> int:
        """How much of what was sent on it has not left yet."""
        state = self.connection.wire.streams.get(self.id)
        return 0 if state is None else state.out_size

    @property
    def writable(self) -> bool:
        """Whether our direction is still open; a peer may reset a stream in the very read that brought it."""
        state = self.connection.wire.streams.get(self.id)
        return state is not None and state.send_phase is not Phase.DONE

    @property
    def max_header_list(self) -> int | None:
        """How large a header list may be for the peer, in bytes; None where it has not said."""
        return self.connection.wire.peer.max_header_list

    def limit_messages(self, size: int) -> bool:
        """Let no message of more than ``size`` bytes arrive from now on; False if the rest of one is larger already."""
        state = self.connection.wire.streams.get(self.id)
        if state is None:
            return True
        state.deframer.limit = min(state.deframer.limit, size)
        return state.deframer.missing <= size

    def count_refusal(self, *, unserved: bool = False) -> None:
        """Count that a call of a server ends with a status other than OK; ``unserved``: it reached no handler."""
        wire = self.connection.wire
        wire.counters.refused += 1
        if unserved:
            wire.guard.call_unserved()

    async def turn(self, size: int) -> None:
        """Wait until a message of ``size`` bytes may be queued on the connection, or the stream has failed."""
        writer = self.connection.writer
        while not (self.failure or self.released or writer.has_turn(self.id, size)):
            await writer.turn(self.id, size)

    def send_end(self) -> None:
        """Queue the end of a request."""
        self.connection.wire.send_end(self.id)
        self.connection.wake_writer()

    def send_trailers(self, template: HeaderTemplate, extra: Sequence[Field] = ()) -> None:
        """Queue the end of a response."""
        self.connection.wire.send_trailers(self.id, template, extra)
        self.connection.wake_writer()

    async def room(self) -> None:
        """Wait until the queue has drained below its low-water mark, or nobody wants the rest any more.

        That is when the stream has failed or been released, or, for a client, when the response is complete.
        """
        wire = self.connection.wire
        # A client streams a request of 1 GiB and waits for room. The server answers INVALID_ARGUMENT and reads no more.
        # No window opens again, so the room would never come: the end of the response has to end the wait.
        # A server is otherwise: that the request has ended says nothing about who reads the response.
        while not (self.failure or self.released or (self.ended and wire.client)) and wire.watch(self.id):
            if self._room is None:
                self._room = anyio.Event()
            await self._room.wait()

    def reset(self, error_code: int) -> None:
        """Abandon the stream at once."""
        self.connection.wire.reset_stream(self.id, error_code)
        self.connection.wake_writer()

    def release(self) -> None:
        """Say that the call is over; the stream is reset if it was still open. May be called more than once.

        Whoever waits for something on it is woken: nothing comes any more.
        """
        if not self.released:
            self.released = True
            self.wake()
            self._wake_senders()
            if self.watcher is not None:
                self.watcher.released(self)
            self.connection.release(self)
            if self.meter is not None and self.meter.ends:
                self.meter.on_released(self)

    def abandon(self, on_answer: Callable[[HeaderBlock], None]) -> None:
        """Release it, and have ``on_answer(trailers)`` called should the peer have answered before it knew of that.

        The call comes from the connection's reader and must not block.
        """
        self.connection.late_answers.add(self, on_answer)

    def __repr__(self) -> str:
        state = "failed" if self.failure else "ended" if self.ended else "open"
        return f"<net.Stream {self.id} {state}, {len(self.inbox)} messages waiting>"


def reset_failure(error_code: int) -> Failure:
    """Return what a RST_STREAM with ``error_code`` means for the call."""
    refused = error_code == ErrorCodes.REFUSED_STREAM
    name = ErrorCodes(error_code).name if error_code in list(ErrorCodes) else hex(error_code)
    return Failure(
        status_from_reset(error_code), f"the peer reset the call with {name}", error_code, unprocessed=refused
    )
