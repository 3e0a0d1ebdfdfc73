"""Receive windows that follow the link's bandwidth-delay product (BDP). Sans-IO.

The problem
-----------

A stream moves at most one window per round trip. Suppose that a link has 100 Mbit/s and a round trip of 100 ms. To keep
that link busy, 1.25 MB must be in flight. The default window of 256 KiB would use only a fifth of the bandwidth.

A window that is always large has two faults of its own. The excess data waits in the bottleneck's queue, where it
delays every small call. And if a reader stops, we have to buffer a whole window of data.

The idea
--------

Measure the link, and grant just enough window to keep the link busy. While bulk data arrives, we keep one PING in
flight. A *probe* is one measurement: that PING's round-trip time, and the number of bytes that arrive in that time.
:mod:`.bdp` estimates the BDP from the probes.

These PINGs do not violate a server's limit on how often a client may ping (gRFC A8). A server counts the PINGs that
come too early, but resets that count whenever it sends DATA. After each acknowledgement we wait for more DATA before we
send the next PING, so the count never builds up.

The estimated BDP is divided among the streams that have received data during a probe. It then controls the peer's
credit in three ways:

- **A window grows when its reader runs out of data** (``_on_starved``). The stream must be busy too: with the default
  window, it must have received 64 KiB during the current probe. A slow reader always has unread data, so its window
  does not grow.
- **A large message gets its credit in parts** (``_pace``). With all the credit at once, the peer would send the message
  in one burst. That burst would queue up at the slowest hop of the network, and delay other calls.
- **All streams get a larger window** after a bulk transfer (``end_transfer``). A SETTINGS frame raises the initial
  window, which saves the next transfer a round trip. This is skipped if any stream's reader is behind, with at least
  half of the configured window unread.

The last two apply only to a link whose round trip is at least 5 ms.

A stream is *alone* if it is the connection's newest stream and no other is open. Once the link's rate is measured, such
a stream gets twice the estimate (``ample``), since its excess data can delay no other call. Otherwise the streams
together get just enough to fill the link (``tight``).

An example
----------

A client reads a stream of small messages over a fast link with a long round trip. The stream's window starts at the
default of 256 KiB.

1. Once 32 KiB have arrived, the data counts as bulk data, and the client sends a PING.
2. The reader consumes all 256 KiB and waits for more, so the window grows towards the estimate. That is still a guess,
   which assumes a link of 1 Gbit/s, so the window may grow too large.
3. Each acknowledgement ends a probe, and the client corrects the estimate from the bytes that have arrived. If the
   window now exceeds the stream's share, it shrinks.

The reader of a second stream has stopped reading. It never waits for data, so its window stays at 256 KiB during
the transfer.

Limits on memory
----------------

A reader may stop at any time, and we must then buffer as many bytes as its stream has credit for. To bound that memory,
each connection has two limits:

- The windows of all streams together may grow by at most 64 MiB beyond the initial window (``_MAX_GRANTS``). One stream
  may take a quarter of what the others have left. If they have taken 24 MiB, then 40 MiB are left, and the stream may
  take 10 MiB.
- A raised initial window is lowered again if too much data stays unread. Suppose that it was raised from 256 KiB to
  1 MiB. Each stopped reader can now hold an extra 768 KiB, its *surplus*. Once the surplus of all streams exceeds 8 MiB
  (``_MAX_SURPLUS``), the initial window returns to 256 KiB.

A raised initial window thus costs at most 40 MiB: those 8 MiB, and two connection windows of up to 16 MiB. Both limits
together allow 104 MiB.
"""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING, Final

from h2.settings import SettingCodes

from orbit_net._rpc.http2.bdp import FIRST_WINDOW, MAX_ADAPTIVE_WINDOW, BandwidthEstimator
from orbit_net._rpc.http2.flow_control import BULK, FlowControl
from orbit_net._rpc.http2.frames import DEFAULT_MAX_FRAME_SIZE, ping_frame
from orbit_net._rpc.http2.receive_window import MAX_HELD
from orbit_net._rpc.http2.stream import DONE

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit_net._rpc.http2.outbox import Outbox
    from orbit_net._rpc.http2.settings import WireSettings
    from orbit_net._rpc.http2.stream import H2Stream

_PING_DATA: Final = b"orbitbdp"
_LOCAL: Final = 0.001
"""A round trip in seconds that is too short for any window to be the limit."""
_LOCAL_PAUSE: Final = 0.1
"""Seconds between probes if a round trip is shorter than ``_LOCAL``. Back to back they would only cost CPU time."""
_SLOW_PROBE: Final = 1.0
"""Seconds since the last PING after which the link counts as slow, so that a peer may have closed with data unsent."""
_MIN_LOAN: Final = 1_048_576
"""Bytes of large messages that may always be in flight, because a busy peer looks like a slow link."""
_MAX_GRANTS: Final = 4 * MAX_ADAPTIVE_WINDOW
"""Bytes by which the windows of all streams together may exceed the initial window."""
_MAX_GROWTH: Final = 16
"""A window's limit as a multiple of what its stream has received, since a stream that falls idle keeps its credit."""
_MAX_SURPLUS: Final = MAX_ADAPTIVE_WINDOW // 2
"""Unread bytes beyond the configured windows at which a raised initial window is lowered again."""
_GRANT_DIVISOR: Final = 4
"""A stream gets at most a quarter of what is left of ``_MAX_GRANTS``, so that later streams can grow too."""
_MIN_RAISE: Final = 9 / 8
"""The factor by which the initial window must grow to be worth a SETTINGS frame."""


class AdaptiveFlowControl(FlowControl):
    """Flow control whose windows start at the configured sizes, and never fall below them."""

    __slots__ = ("_grants", "_last_probe", "_last_total", "_link", "_probe", "_total")

    def __init__(self, settings: WireSettings, streams: Mapping[int, H2Stream], outbox: Outbox) -> None:
        super().__init__(settings, streams, outbox)
        self._link = BandwidthEstimator()
        # Bytes by stream ID: received in this probe and in the last one, and granted beyond the initial window.
        self._probe: dict[int, int] = {}
        self._last_probe: dict[int, int] = {}
        self._grants: dict[int, int] = {}
        self._total = self._last_total = 0

    # --- measuring ---

    def on_handshake(self, now: float) -> None:
        """Also take the round trip of the SETTINGS as the first estimate."""
        super().on_handshake(now)
        self.measure_from = -inf
        self._link.add(0, max(now - self.sent_at, 0.0))  # a peer may acknowledge them before they are sent

    def measure(self, stream: H2Stream, size: int, now: float) -> None:
        """Count ``size`` bytes of a bulk transfer, and start a probe if none is running."""
        if not self.is_probing and now > self.sent_at + _SLOW_PROBE and self._may_be_ending(stream):
            self.dry = DEFAULT_MAX_FRAME_SIZE  # until the next probe, extend the connection only if it must be
            return
        if stream.id not in self._probe and len(self._probe) > 2 * len(self._streams):  # the peer may never acknowledge
            self._probe = {key: count for key, count in self._probe.items() if key in self._streams}
        self._probe[stream.id] = self._probe.get(stream.id, 0) + size
        self._total += size
        # The PING precedes the credit for a large message, or it would measure the queue of that message.
        if size and not self.is_probing and self._total + stream.deframer.missing >= BULK:
            self.is_probing, self.sent_at = True, now
            self._outbox.control(ping_frame(_PING_DATA))

    def _may_be_ending(self, stream: H2Stream) -> bool:
        """Return whether a measured stream's first message has all its credit.

        A draining server may then have closed its socket with the rest in it, which any frame would reset.
        """
        fits = stream.deframer.missing <= stream.receive_window.available + stream.ahead
        return fits and stream.id in self._last_probe and stream.received <= stream.unread

    def on_ping_acknowledged(self, opaque: bytes, now: float) -> bool:
        """End the probe, and apply the new estimate. Return False if the PING was not that of the probe."""
        if opaque != _PING_DATA or not self.is_probing:
            return False
        link = self._link
        link.add(self._total, now - self.sent_at)
        self._last_probe, self._last_total = self._probe, self._total
        self._probe, self._total, self.is_probing = {}, 0, False
        if (size := self._two_way_size() or link.ample) > self.window.size:
            self._announce(0, self.window.adjust(size))
        self._set_delay(link.delay)
        if link.delay < _LOCAL:
            self.measure_from = now + _LOCAL_PAUSE
        if not self._is_far or self.stream_window > 2 * (link.ample + MAX_HELD):
            self._set_initial(self._floor)
        for stream_id in self._last_probe:
            stream = self._streams.get(stream_id)
            if stream is not None and (share := self._share(stream)) < stream.receive_window.size:
                self._resize(stream, share)
        return True

    # --- the window of a stream ---

    def _is_alone(self, stream: H2Stream) -> bool:
        return stream.id == self.newest_stream_id and len(self._streams) == 1

    def _two_way_size(self) -> int:
        """Return the bytes to have in flight while we send bulk data too, else 0."""
        # Credit then waits behind that data. If windows limited both directions, each would idle once per round trip.
        if self._is_far and self._outbox.data_size > BULK:
            return min(2 * max(self._link.ample, FIRST_WINDOW), MAX_ADAPTIVE_WINDOW)
        return 0

    def _share(self, stream: H2Stream, least: int = 0) -> int:
        """Return the bytes that a stream may have in flight: an equal part, or all that the others leave unused."""
        total = max(self._link.tight, least)
        stream_count = len(self._last_probe) or 1
        if two_way := self._two_way_size():
            share = two_way // stream_count
        elif self._is_alone(stream):
            share = self._link.ample
        else:
            used_by_others = self._last_total - self._last_probe.get(stream.id, 0)
            share = max(total // stream_count, total - used_by_others)
        held_back = min(share, MAX_HELD)  # credit that is not announced yet, and so not in flight
        return max(min(share + held_back, MAX_ADAPTIVE_WINDOW), self._floor)

    def _on_starved(self, stream: H2Stream) -> bool:
        consumed = self._probe.get(stream.id, 0) - stream.unread
        # Less could be a few small messages, after which any reader waits. A small window allows only a part of it.
        enough = min(2 * BULK, self._floor // 4)
        if consumed < enough:
            return False
        stream.outgrew = True
        share = min(self._share(stream), _MAX_GROWTH * stream.received)
        return share > stream.receive_window.size and self._resize(stream, share)

    def _resize(self, stream: H2Stream, size: int) -> bool:
        if stream.receive_phase is DONE or stream.released:
            return False
        window, granted = stream.receive_window, self._grants.pop(stream.id, 0)
        ungranted = _MAX_GRANTS - sum(self._grants.values())
        extra = min(size - self.stream_window, ungranted // _GRANT_DIVISOR)
        increment = window.adjust(self.stream_window + extra)
        # Credit cannot be withdrawn: a window that shrinks counts in full until the reader has repaid it.
        if (granted := max(extra, min(granted, extra + window.lent))) > 0:
            self._grants[stream.id] = granted
        return self._announce(stream.id, increment)

    def _pace(self, stream: H2Stream, missing: int) -> tuple[int, int]:
        window = stream.receive_window
        stream.outgrew |= missing > window.available
        share = self._share(stream, _MIN_LOAN)
        if self._is_alone(stream):
            share = max(share, FIRST_WINDOW)
        # A window beyond the end of the message lets the next one follow without a gap.
        needed = min(missing + window.size, max(share - stream.ahead, BULK))
        is_due = needed - window.available >= MAX_HELD or window.available < min(missing, BULK)
        if not is_due:
            return 0, 0
        return needed, 0  # the connection's window is extended as it runs dry

    # --- the initial window ---

    def end_transfer(self, stream: H2Stream) -> None:
        """Free the grant of a released stream, and raise the initial window to what that stream could have used."""
        self._grants.pop(stream.id, None)
        # The initial window adds to every grant, and no stream's window may exceed the maximum.
        headroom = MAX_ADAPTIVE_WINDOW - max(self._grants.values(), default=0)
        size = min(self._link.tight + MAX_HELD, 2 * stream.received, headroom)
        if not self._is_far or size < _MIN_RAISE * self.stream_window:
            return
        # SETTINGS apply to open streams too, so none of them may have a reader that is behind.
        if all(other.wanted or other.unread < self._floor // 2 for other in self._streams.values()):
            self._set_initial(size)

    def _extend_connection(self) -> bool:
        floor, window = self._floor, self.window
        if self.stream_window > floor and window.size + window.lent - window.available > _MAX_SURPLUS:
            unread = (stream.unread for stream in self._streams.values() if not stream.wanted)
            if sum(size - floor for size in unread if size > floor) > _MAX_SURPLUS:
                self._set_initial(floor)
        return super()._extend_connection()

    def _set_initial(self, size: int) -> None:
        """Change SETTINGS_INITIAL_WINDOW_SIZE, which shifts the windows of all streams (RFC 9113 §6.9.2)."""
        change, self.stream_window = size - self.stream_window, size
        if not change:
            return
        self._outbox.settings([(SettingCodes.INITIAL_WINDOW_SIZE.value, size)])
        if change < 0:
            # The peer may have used this much of the old windows already. Further credit follows the SETTINGS.
            self.overdraft = self.window.available
        for stream in self._streams.values():
            window = stream.receive_window
            window.resize(window.size + change)
            if window.size < self._floor:
                self._resize(stream, self._floor)
            if stream.wanted:
                self.lend(stream)
