"""Receive-side HTTP/2 flow control for a connection and its streams (RFC 9113 §5.2, §6.9). Sans-IO.

The problem
-----------

A peer may send only as many bytes as we have granted: its *credit*. Each DATA frame uses credit in two windows, that of
its stream and that of the connection.

We return the credit when the application takes a message, and not when the bytes arrive. So a slow reader stops its
sender, and the windows bound our memory. That rule alone has two deadlocks:

1. A message is larger than its window. The application cannot take it until all of it has arrived, and the rest cannot
   arrive until credit is returned.
2. Streams that the application does not read fill the connection's window. A stream that *is* being read then gets
   nothing.

The idea
--------

We *lend* credit beyond a window's size, but only while a task waits for a message (:meth:`FlowControl.expect`). When
the application consumes bytes, they first repay the loan, and only the remainder is returned to the peer as new credit.
There is one kind of loan for each deadlock:

1. :meth:`FlowControl.lend` handles a message that is larger than its window: it lends enough for the rest of that
   message. The waiting task will take that message, so this loan cannot pile up unread data.
2. :meth:`FlowControl.relieve` extends the connection's window whenever unread streams have used it up. Those streams
   can use the new credit too. Unread data is still bounded, because none of them can receive more than its own window.

An example
----------

A stream has a window of 256 KiB (its ``size``), and the peer sends one message of 1,024 KiB. Besides its size, the
window has four counters:

- ``available`` is the credit that the peer has left.
- ``owed`` is credit that is due to the peer but not yet announced. It is 0 in each row below, and is not shown.
- ``unread`` is the data that the application has not taken yet.
- ``lent`` is the loan.

The counters always satisfy ``available + owed + unread == size + lent``. The table shows them in KiB, without the few
bytes of the message's prefix and of padding.

================================================== ========= ====== ==== =====================
Event                                              available unread lent We send
================================================== ========= ====== ==== =====================
the stream opens                                   256       0      0
256 KiB arrive; the handler is not reading yet     0         256    0    nothing: backpressure
the handler calls ``recv_message``: ``expect``     768       256    768  WINDOW_UPDATE of 768
the rest arrives                                   0         1,024  768
the handler takes the message: ``take``            256       0      0    WINDOW_UPDATE of 256
================================================== ========= ====== ==== =====================

:mod:`.receive_window` computes these numbers for one window. :class:`FlowControl` uses windows of a fixed size.
:mod:`.adaptive_window` overrides the last five methods of :class:`FlowControl` to adapt that size to the link's
bandwidth and delay.
"""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING, Final

from orbit_net._rpc.http2.deframer import PREFIX_SIZE
from orbit_net._rpc.http2.frames import DEFAULT_MAX_FRAME_SIZE, DEFAULT_WINDOW, MAX_PADDING, window_update_frame
from orbit_net._rpc.http2.receive_window import MAX_HELD, ReceiveWindow
from orbit_net._rpc.http2.stream import DONE

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from orbit_net._rpc.http2.outbox import Outbox
    from orbit_net._rpc.http2.settings import WireSettings
    from orbit_net._rpc.http2.stream import H2Stream

BULK: Final = 32_768
"""Bytes from which a stream counts as a bulk transfer."""
_NEAR: Final = 0.005
"""The round trip in seconds below which late credit costs less than frequent WINDOW_UPDATE frames do."""


class FlowControl:
    """Accounts received bytes against the stream and connection windows, and queues WINDOW_UPDATE frames.

    The windows have a fixed size. Methods that return a bool report whether they queued a frame.

    Attributes:
        stream_window: A new stream's window, at least the protocol's default until our SETTINGS are acknowledged.
        dry: The bytes below which the connection's window is extended for a waiting reader.
        overdraft: Bytes by which streams may still exceed windows that SETTINGS have reduced.
        measure_from: The time from which bulk data is passed to :meth:`measure`.
        sent_at: When our first SETTINGS were sent, or the last PING that measures the link.
        is_probing: Such a PING is in flight.
        ration: Given a stream's ID and the bytes that its message lacks, returns how many it may be lent now.
    """

    __slots__ = (
        "_floor",
        "_is_far",
        "_no_reader_waits",
        "_outbox",
        "_streams",
        "dry",
        "is_probing",
        "measure_from",
        "newest_stream_id",
        "overdraft",
        "ration",
        "sent_at",
        "stream_window",
        "window",
    )

    def __init__(self, settings: WireSettings, streams: Mapping[int, H2Stream], outbox: Outbox) -> None:
        # Arithmetic is faster on an exact int than on a DefaultSize.
        self._floor = int(settings.stream_window)
        self.window = ReceiveWindow(int(settings.connection_window))
        self.stream_window = max(self._floor, DEFAULT_WINDOW)
        self.dry = DEFAULT_MAX_FRAME_SIZE
        self.overdraft = self.newest_stream_id = 0
        self.measure_from = self.sent_at = inf
        self.is_probing = self._is_far = False
        self.ration: Callable[[int, int], int] | None = None
        self._streams = streams
        self._outbox = outbox
        self._no_reader_waits = True  # cached result of the last scan, valid until the next expect()

    def on_handshake(self, now: float) -> None:
        """Handle the acknowledgement of our first SETTINGS."""
        self._set_delay(now - self.sent_at)
        # Until now the peer may have counted with the protocol's default window, if that is larger than ours.
        self.stream_window = self._floor
        for stream in self._streams.values():
            stream.receive_window.resize(self._floor)

    def _set_delay(self, delay: float) -> None:
        # Across a distant link, a window that is extended only when it is empty stays empty for a round trip.
        self._is_far = delay >= _NEAR
        self.dry = DEFAULT_MAX_FRAME_SIZE
        if self._is_far:
            # Up to one increment is held back, and one more may be on its way to the peer.
            self.dry = max(self.dry, self.window.size - 2 * MAX_HELD)

    def hold(self) -> None:
        """From now on, send nothing but the credit without which the peer cannot finish.

        A draining grpcio server closes its socket as soon as the last response is in it. A frame that arrives after
        that resets the connection, and the rest of the response is lost.
        """
        self.measure_from, self.is_probing = inf, False
        self._set_delay(0.0)
        for window in (self.window, *[stream.receive_window for stream in self._streams.values()]):
            window.is_held = True

    def overdraw(self, stream: H2Stream, size: int) -> bool:
        """Return whether a frame of ``size`` bytes that exceeds its stream's window may predate a reduction."""
        self.overdraft -= min(size, -stream.receive_window.available)
        return self.overdraft >= 0

    def take(self, stream: H2Stream, size: int) -> bool:
        """Return credit for ``size`` bytes that the application has consumed."""
        # If the stream was released first, its credit is already returned.
        if size > stream.unread:
            size = stream.unread
        stream.unread -= size
        increment = self.window.credit(size)  # hot path: drop(), inlined
        announced = increment > 0 and self._announce(0, increment)
        # A stream that the peer has closed needs no WINDOW_UPDATE.
        if stream.receive_phase is not DONE:
            increment = stream.receive_window.credit(size)
            if increment:
                self._outbox.control(window_update_frame(stream.id, increment))
                if self._is_far and self.window.available < self.dry:
                    self._extend_connection()
                return True
        return announced

    def drop(self, size: int) -> bool:
        """Return ``size`` discarded bytes to the connection's window."""
        return self._announce(0, self.window.credit(size))

    def settle(self, stream: H2Stream) -> None:
        """Return all unread bytes of a released stream to the connection's window."""
        self.drop(stream.unread)
        stream.unread = 0

    def expect(self, stream: H2Stream) -> bool:
        """Note that a task waits for a stream's next message, and extend the windows if it does not fit them."""
        stream.wanted = True
        self._no_reader_waits = False
        grown = self.is_probing and self._on_starved(stream)
        relieved = self.window.available < self.dry and self._extend_connection()
        # Hot path: between messages, an open window needs no loan.
        if not stream.deframer.missing and stream.receive_window.available >= BULK:
            return relieved or grown
        return self.lend(stream) or relieved or grown

    def relieve(self) -> bool:
        """Extend an exhausted connection window, so that unread streams cannot block one that is being read.

        The unread streams' own windows bound how much of the extra credit they can use.
        """
        # Streams 1 to 20 arrive, 64 KiB on each, and are not read. They fill the window of the connection.
        # A handler waits for a message on stream 21. The peer has it ready, and may not send a byte of it.
        # Reading the others is up to handlers that wait for stream 21: a deadlock, though every window is honest.
        # So the connection is lent a whole window, for all waiting readers to share, each time it runs dry.
        if self.window.available >= self.dry or self._no_reader_waits:
            return False
        if not any(stream.wanted for stream in self._streams.values()):
            self._no_reader_waits = True
            return False
        return self._extend_connection()

    def _extend_connection(self) -> bool:
        size = max(self.window.size, DEFAULT_MAX_FRAME_SIZE + self._floor)
        return self._announce(0, self.window.lend(size))

    def lend(self, stream: H2Stream) -> bool:
        """Extend the windows so that the awaited message fits.

        Padding counts against them (RFC 9113 §6.9.1), so one frame's maximum padding is added each time.
        """
        # The credit that the stream needs, and the connection's share of it. Between messages, a prefix must fit.
        missing = (stream.deframer.missing or PREFIX_SIZE) + MAX_PADDING - stream.ahead
        shared = missing
        if self._is_far and stream.deframer.missing and stream.unread + missing > MAX_HELD:
            missing, shared = self._pace(stream, missing)
        fits = stream.receive_window.available >= missing and self.window.available >= shared
        if fits or stream.receive_phase is DONE:
            return False
        lacking = stream.deframer.missing
        # A server that is short of memory lends to a large message only in parts.
        if self.ration is not None and lacking > stream.receive_window.available and stream.unread + lacking > BULK:
            allowed = self.ration(stream.id, lacking)
            if allowed < lacking:
                if stream.receive_window.available >= allowed // 2:  # not a WINDOW_UPDATE for each frame
                    return False
                missing, shared = min(missing, allowed), min(shared, allowed)
        queued = self._announce(stream.id, stream.receive_window.lend(missing))
        return self._announce(0, self.window.lend(shared)) or queued

    def _announce(self, stream_id: int, increment: int) -> bool:
        if increment:
            self._outbox.control(window_update_frame(stream_id, increment))
        return increment > 0

    # --- overridden for adaptive windows ---

    def measure(self, stream: H2Stream, size: int, now: float) -> None:
        """Handle ``size`` received bytes of a bulk transfer."""

    def end_transfer(self, stream: H2Stream) -> None:
        """Handle the release of a stream that ``outgrew`` its window."""

    def on_ping_acknowledged(self, opaque: bytes, now: float) -> bool:
        """Return whether the acknowledged PING was sent to measure the link."""
        return False

    def _on_starved(self, stream: H2Stream) -> bool:
        """Handle a reader that has run out of messages while the link is measured."""
        return False

    def _pace(self, stream: H2Stream, missing: int) -> tuple[int, int]:
        """Return the credit that the stream and the connection need now, for a message that lacks ``missing`` bytes."""
        return missing, missing
