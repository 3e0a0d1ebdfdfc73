"""What writes to a connection's byte stream; everybody else only queues.

That is one task, which takes all that was queued since it last looked. While little goes on, what was queued leaves
from where it was queued, by one system call that cannot wait and so cannot be torn; what does not fit is the task's.
"""

from __future__ import annotations

from time import time
from typing import TYPE_CHECKING, Final, Protocol

import anyio

from orbit_net._base.aio.backend import wakeups
from orbit_net._rpc.http2.deframer import PREFIX_SIZE

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from anyio.abc import ByteStream

    from orbit_net._base.aio.backend import Wakeup
    from orbit_net._rpc.http2 import Connection as Wire


_FEW: Final = 2
"""Open streams up to which a connection is quiet: with more, others are about to write too."""


class RoomWaiter(Protocol):
    """A stream whose senders may wait until less is queued on it: an :class:`orbit_net.net.Stream`."""

    def make_room(self) -> None:
        """Let the sending tasks go on."""


class _Rest:
    """Stands in the place of the event that a task waits for, while there is no such task."""

    __slots__ = ("set",)

    def __init__(self, resume: Callable[[], object]) -> None:
        self.set = resume


class Writer:
    """Writes what the wire has to send, and wakes those who wait for what was sent.

    ``stopping``: nothing more will be queued. ``handed``: the headers of all streams below this id were given to the
    transport. ``send_waiters``: who waits until less is queued on the connection. ``writes`` counts them; while one
    does not end, it stands still and :attr:`idle` is false. ``heard``: something was read since the last write.
    """

    __slots__ = (
        "_called",
        "_corked",
        "_flushed",
        "_idle",
        "_messages",
        "_rests",
        "_send_now",
        "_streams",
        "_transport",
        "_wire",
        "handed",
        "heard",
        "new_event",
        "send_waiters",
        "stopping",
        "writes",
    )

    def __init__(self, wire: Wire, transport: ByteStream, streams: Mapping[int, RoomWaiter]) -> None:
        self.send_waiters: list[tuple[int, int, anyio.Event]] = []
        self.new_event: Callable[[], Wakeup] = anyio.Event
        """Makes an event for who waits for a message; once it runs, without finding out anew which event loop runs."""
        self.handed = 0
        self.stopping = False
        self.writes = 0
        self._wire = wire
        self._transport = transport
        self._streams = streams
        self._idle: Wakeup | _Rest | None = None
        self._flushed: anyio.Event | None = None
        self.heard = True
        self._corked = self._called = False
        self._messages = 0
        self._rests = 0
        self._send_now: Callable[[list[bytes | memoryview]], bool] | None = getattr(transport, "send_now", None)

    @property
    def idle(self) -> bool:
        """Whether there is nothing to write."""
        return self._idle is not None

    def cork(self) -> None:
        """Hold back what is queued until :meth:`uncork`: more comes at once. No await may stand between the two."""
        self._corked = True

    def uncork(self) -> None:
        """Let go what was queued since :meth:`cork`."""
        self._corked = False
        if self._called:
            self._called = False
            self.wake()

    def wake(self) -> None:
        """Say that there may be something to write."""
        if self._corked:
            self._called = True
            return
        idle = self._idle
        if idle is None:
            return
        # After a write, the next waits for the task: a burst of messages leaves in a few writes, and not one by one.
        if self.heard and len(self._streams) <= _FEW and self._send_now is not None and not self.stopping:
            pieces, wire = self._take(), self._wire
            if (not pieces or self._send_now(pieces)) and not (wire.outbox.pending or wire.state.drained):
                return
        self._idle = None
        idle.set()

    def rest(self, resume: Callable[[], object]) -> None:
        """Have :meth:`run` end while there is nothing to write; ``resume()`` is called when there is something."""
        idle = self._idle
        if idle is not None:
            self._idle = _Rest(resume)
            self._rests += 1
            idle.set()

    def stop(self) -> None:
        """Begin nothing any more: the connection is over."""
        self._idle = None

    async def run(self) -> bool:
        """Write until there is nothing left and nothing to come; errors of the byte stream pass through.

        Return True where it is to be run again, after a :meth:`rest`.
        """
        wire, transport, send_now = self._wire, self._transport, self._send_now
        new_event = self.new_event = wakeups()
        rests = self._rests
        while True:
            if send_now is not None:
                await transport.flush()  # type: ignore[attr-defined]
            # One piece at a time: what is queued while it is written goes with the next, so the busier the connection,
            # the fuller the writes, and a control frame never waits for more than one of them.
            pieces = self._take()
            if pieces:
                if send_now is None:
                    await transport.send(b"".join(pieces))
                else:
                    send_now(pieces)
            elif self.stopping or wire.state.drained:
                return False
            else:
                # No await stands between the look at the wire and this: whoever queues
                # from here on finds the event and sets it.
                self._idle = idle = new_event()
                if self.send_waiters:
                    self.wake_ready()
                await idle.wait()
                if rests != self._rests:
                    return True

    def _take(self) -> list[bytes | memoryview]:
        """Return what is to be written now, having woken those who waited for that."""
        wire = self._wire
        pieces = wire.pieces_to_send()
        if wire.outbox.drained:
            self._make_room()
        if self._flushed is not None:
            self._flushed.set()
        if self.send_waiters:
            self.wake_ready()
        if pieces:
            # Before the write and not after it: should it fail, some of these bytes may have arrived, and a call
            # whose headers are among them may have been seen.
            self.handed = wire.state.next_stream_id
            self.writes += 1
            self.heard = False
            counters = wire.counters
            if counters.messages_sent != self._messages:
                self._messages = counters.messages_sent
                counters.sent_at = time()
        return pieces

    def _make_room(self) -> None:
        for stream_id in self._wire.take_drained():
            stream = self._streams.get(stream_id)
            if stream is not None:
                stream.make_room()

    async def flushed(self) -> None:
        """Wait until everything that is queued now was taken for writing, windows permitting."""
        self._flushed = anyio.Event()
        try:
            await self._flushed.wait()
        finally:
            self._flushed = None

    # --- the connection's share ------------------------------------------------------------------

    def has_turn(self, stream_id: int, size: int) -> bool:
        """Whether a message of ``size`` bytes may be queued now.

        When 4 MiB (``connection_high_water``) are queued on the connection, a message still passes if it is small and
        the first of its stream, or if it can leave at once: else a few streams that their client does not read would
        silence all others.
        """
        wire = self._wire
        if not wire.outbox.crowded:
            return True
        stream = wire.streams.get(stream_id)
        if stream is None:
            return True
        # The writer has nothing to do although so much is queued: all of that waits for the windows of streams that are
        # not read. A message that its own windows let pass would leave at once and add nothing to the queue.
        if self._idle is not None and size + PREFIX_SIZE <= min(stream.send_window, wire.outbox.window):
            return True
        return size <= wire.settings.send_high_water and not stream.out_size

    async def turn(self, stream_id: int, size: int) -> None:
        """Wait until that may be, or for nothing in particular."""
        event = anyio.Event()
        place = (stream_id, size, event)
        self.send_waiters.append(place)
        stream = self._wire.streams[stream_id]
        # For the peer's timeouts: nothing of it is queued, and all the same its
        # peer may be what keeps it from being sent.
        stream.held = True
        try:
            await event.wait()
        finally:
            stream.held = False
            if place in self.send_waiters:
                self.send_waiters.remove(place)

    def wake_ready(self) -> None:
        """Call up those whose turn has come, in order; called whenever bytes, windows or streams have changed."""
        outbox = self._wire.outbox
        room = outbox.high_water // 2 - outbox.data_size
        at_once = self._idle is not None
        waiting = []
        for place in self.send_waiters:
            stream_id, size, event = place
            # Down to half, and then as many in order as fit: a threshold would call up all who wait at the first byte
            # that leaves, and all but one would find the queue full again (a thundering herd).
            if room > 0:
                room -= size
            elif at_once and self.has_turn(stream_id, size):
                at_once = False
            else:
                waiting.append(place)
                continue
            event.set()
        self.send_waiters = waiting

    def wake_all(self, stream_id: int | None = None) -> None:
        """Let the waiters look again: all when the connection is over, or those on a stream that is."""
        for number, _, event in self.send_waiters:
            if stream_id in (None, number):
                event.set()
        self.send_waiters = [place for place in self.send_waiters if stream_id not in (None, place[0])]
