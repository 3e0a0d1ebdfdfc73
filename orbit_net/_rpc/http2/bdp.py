"""Estimation of the bandwidth-delay product (BDP) with PINGs, to size flow-control windows. Sans-IO.

A window below the BDP throttles the sender, but large windows everywhere would let peers fill our memory. So windows
start small and grow when a round trip nearly fills them.
"""

from __future__ import annotations

from typing import Final

MOST_WINDOW: Final = 16_777_216
"""The largest window in bytes that an estimate may request, as in other gRPC implementations."""
_MIN_SAMPLE: Final = 65_536
"""Bytes that must arrive before a BDP ping is sent, so that small calls and idle connections cause none."""
_NEARLY_FULL: Final = 2 / 3
"""The fraction of the window that a round trip must deliver for the window to count as the bottleneck."""
_GROWTH: Final = 2
"""The new window as a multiple of the sample, which the old window may have capped."""


class BandwidthEstimator:
    """Measures the bytes received during each PING round trip, one ping at a time.

    ``window`` is the current window size and ``limit`` its maximum.
    """

    __slots__ = ("_bandwidth", "_ping_sent_at", "_received", "_round_trip", "limit", "window")

    def __init__(self, window: int, limit: int = MOST_WINDOW) -> None:
        self.window = window
        self.limit = limit
        self._ping_sent_at: float | None = None
        self._received = 0
        self._round_trip = 0.0
        self._bandwidth = 0.0

    def received(self, size: int, now: float) -> bool:
        """Count ``size`` received bytes. Return whether to send a BDP ping now."""
        self._received += size
        if self._ping_sent_at is not None or self._received < _MIN_SAMPLE or self.window >= self.limit:
            return False
        self._ping_sent_at = now
        self._received = 0
        return True

    def answered(self, now: float) -> int | None:
        """Handle the ping's acknowledgement. Return the new window size, or None if it should not grow."""
        if self._ping_sent_at is None:
            return None
        sample, trip = self._received, max(now - self._ping_sent_at, 1e-6)
        self._ping_sent_at = None
        self._received = 0
        # A moving average, since a slow peer may delay a single round trip.
        self._round_trip = trip if not self._round_trip else self._round_trip + (trip - self._round_trip) / 8
        bandwidth = sample / self._round_trip
        faster = bandwidth > self._bandwidth
        self._bandwidth = max(self._bandwidth, bandwidth)
        # A window that was not nearly full is not the bottleneck.
        if not faster or sample < self.window * _NEARLY_FULL:
            return None
        self.window = min(_GROWTH * sample, self.limit)
        return self.window
