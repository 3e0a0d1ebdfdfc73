"""Who owes whom how many bytes of receive window: the connection's window and those of all its streams."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._rpc.http2.deframer import PREFIX_SIZE
from orbit_net._rpc.http2.frames import DEFAULT_MAX_FRAME_SIZE, MAX_PADDING, window_update_frame
from orbit_net._rpc.http2.receive_window import ReceiveWindow
from orbit_net._rpc.http2.stream import Phase

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit_net._rpc.http2.outbox import Outbox
    from orbit_net._rpc.http2.stream import Stream


class FlowControl:
    """Keeps both windows of every received byte, and queues the WINDOW_UPDATE frames.

    Each method that may queue one returns whether it did. ``dry`` is where the connection's window counts as run dry.
    """

    __slots__ = ("_nobody_waits", "_outbox", "_streams", "dry", "loan", "window")

    def __init__(self, size: int, loan: int, streams: Mapping[int, Stream], outbox: Outbox) -> None:
        self.window = ReceiveWindow(size)
        self.dry = DEFAULT_MAX_FRAME_SIZE
        self.loan = loan
        self._streams = streams
        self._outbox = outbox
        self._nobody_waits = True  # found by the last walk over all streams, and true until somebody expects again

    def take(self, stream: Stream, size: int) -> bool:
        """The application took ``size`` bytes of a stream."""
        # A release has settled the account already, if a reader is late with what it took.
        size = min(size, stream.unread)
        stream.unread -= size
        announced = self.drop(size)
        # Nothing more comes on a stream whose peer has ended it: a WINDOW_UPDATE there would be a frame for nothing.
        if stream.receive_phase is not Phase.DONE:
            increment = stream.receive_window.credit(size)
            if increment:
                self._outbox.control(window_update_frame(stream.id, increment))
                return True
        return announced

    def drop(self, size: int) -> bool:
        """Nobody will read ``size`` bytes: the connection gets them back."""
        increment = self.window.credit(size)
        if increment:
            self._outbox.control(window_update_frame(0, increment))
            return True
        return False

    def grow_connection(self, size: int) -> None:
        """Let the peer have ``size`` bytes on the way on the connection, if that is more than now."""
        more = size - self.window.size
        if more > 0:
            self.window.resize(size)
            self._outbox.control(window_update_frame(0, more))

    def settle(self, stream: Stream) -> None:
        """Nobody will read any more of a stream."""
        self.drop(stream.unread)
        stream.unread = 0

    def expect(self, stream: Stream) -> bool:
        """Somebody waits for the next message of a stream: one larger than the window is granted the rest."""
        stream.wanted = True
        self._nobody_waits = False
        relieved = self.relieve()
        return self.lend(stream) or relieved

    def relieve(self) -> bool:
        """Keep unread streams from holding up one that somebody reads: lend when the connection's window runs dry.

        What they can take of the loan is bounded by their own windows, so this ends.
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

    def lend(self, stream: Stream) -> bool:
        """Let what is waited for arrive although it is larger than the windows, or is padded.

        Padding counts against them (RFC 9113 §6.9.1), so what is missing always fits together with that of one frame,
        and a frame that brings none of it is answered with new room.
        """
        missing = (stream.deframer.missing or PREFIX_SIZE) + MAX_PADDING - stream.ahead
        fits = stream.receive_window.available >= missing and self.window.available >= missing
        if fits or stream.receive_phase is Phase.DONE:
            return False
        queued = False
        for stream_id, window in ((stream.id, stream.receive_window), (0, self.window)):
            increment = window.lend(missing)
            if increment:
                self._outbox.control(window_update_frame(stream_id, increment))
                queued = True
        return queued
