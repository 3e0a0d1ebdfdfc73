"""Receive-side HTTP/2 flow control for a connection and its streams."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._rpc.http2.deframer import PREFIX_SIZE
from orbit_net._rpc.http2.frames import DEFAULT_MAX_FRAME_SIZE, MAX_PADDING, window_update_frame
from orbit_net._rpc.http2.receive_window import ReceiveWindow
from orbit_net._rpc.http2.stream import DONE

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit_net._rpc.http2.outbox import Outbox
    from orbit_net._rpc.http2.stream import H2Stream


class FlowControl:
    """Accounts received bytes against the stream and connection windows, and queues WINDOW_UPDATE frames.

    Methods that return a bool report whether they queued one. Below ``dry`` bytes, the connection's window counts as
    exhausted.
    """

    __slots__ = ("_nobody_waits", "_outbox", "_streams", "dry", "loan", "window")

    def __init__(self, size: int, loan: int, streams: Mapping[int, H2Stream], outbox: Outbox) -> None:
        self.window = ReceiveWindow(size)
        self.dry = DEFAULT_MAX_FRAME_SIZE
        self.loan = loan
        self._streams = streams
        self._outbox = outbox
        self._nobody_waits = True  # cached result of the last scan, valid until the next expect()

    def take(self, stream: H2Stream, size: int) -> bool:
        """Return credit for ``size`` bytes that the application has consumed."""
        # If the stream was released first, its credit is already returned.
        if size > stream.unread:
            size = stream.unread
        stream.unread -= size
        announced = self.drop(size)
        # A stream that the peer has closed needs no WINDOW_UPDATE.
        if stream.receive_phase is not DONE:
            increment = stream.receive_window.credit(size)
            if increment:
                self._outbox.control(window_update_frame(stream.id, increment))
                return True
        return announced

    def drop(self, size: int) -> bool:
        """Return ``size`` discarded bytes to the connection's window."""
        increment = self.window.credit(size)
        if increment:
            self._outbox.control(window_update_frame(0, increment))
            return True
        return False

    def grow_connection(self, size: int) -> None:
        """Grow the connection's window to ``size`` bytes, if it is smaller."""
        more = size - self.window.size
        if more > 0:
            self.window.resize(size)
            self._outbox.control(window_update_frame(0, more))

    def settle(self, stream: H2Stream) -> None:
        """Return all unread bytes of a released stream to the connection's window."""
        self.drop(stream.unread)
        stream.unread = 0

    def expect(self, stream: H2Stream) -> bool:
        """Note that a task waits for a stream's next message, and extend the windows if it does not fit them."""
        stream.wanted = True
        self._nobody_waits = False
        relieved = self.relieve()
        return self.lend(stream) or relieved

    def relieve(self) -> bool:
        """Extend an exhausted connection window, so that unread streams cannot block one that is being read.

        The unread streams' own windows bound how much of the extra credit they can use.
        """
        # Streams 1 to 20 arrive, 64 KiB on each, and nobody reads them; they fill the window of the connection.
        # A handler waits for a message on stream 21. The peer has it ready, and may not send a byte of it.
        # Reading the others is up to handlers that wait for stream 21: a deadlock, though every window is honest.
        # So the connection is lent what a frame and one stream's window need, each time it runs dry.
        if self.window.available >= self.dry or self._nobody_waits:
            return False
        if not any(stream.wanted for stream in self._streams.values()):
            self._nobody_waits = True
            return False
        self._outbox.control(window_update_frame(0, self.window.lend(self.dry + self.loan)))
        return True

    def lend(self, stream: H2Stream) -> bool:
        """Extend the windows so that the awaited message fits.

        Padding counts against them (RFC 9113 §6.9.1), so one frame's maximum padding is added each time.
        """
        missing = (stream.deframer.missing or PREFIX_SIZE) + MAX_PADDING - stream.ahead
        fits = stream.receive_window.available >= missing and self.window.available >= missing
        if fits or stream.receive_phase is DONE:
            return False
        queued = False
        for stream_id, window in ((stream.id, stream.receive_window), (0, self.window)):
            increment = window.lend(missing)
            if increment:
                self._outbox.control(window_update_frame(stream_id, increment))
                queued = True
        return queued
