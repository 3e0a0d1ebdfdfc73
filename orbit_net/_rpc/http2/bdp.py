"""Estimation of a link's bandwidth-delay product (BDP) from the bytes that arrive during a PING. Sans-IO.

With less than the BDP in flight, the link idles. With more than the BDP in flight, the excess waits in a queue at the
link's bottleneck, and delays every other call. A PING's acknowledgement waits in that queue too, so a longer round trip
shows that too much is in flight.

The first estimate is a guess: the bytes that a link of 1 Gbit/s carries in one round trip, but at most 4 MiB.
Measurements then lower or raise it.

For example, suppose that the measured estimate is 600 kB, and the shortest round trip so far is 100 ms.

1. A PING takes 100 ms, and 600 kB arrive meanwhile. There was no queue, so the link might have spare capacity. To find
   out, the estimate is roughly doubled, to 1.3 MB.
2. The estimate keeps doubling as long as PINGs meet no queue, and each shows a rate over 10% above the best so far.
3. A later PING takes 200 ms, and 2.5 MB arrive meanwhile: 12.5 MB/s. The extra 100 ms were spent in a queue, so the
   link is full at that rate. The estimate becomes the rate times the shortest round trip, plus a little slack: 1.4 MB.
"""

from __future__ import annotations

from math import inf
from typing import Final

from orbit_net._rpc.http2.receive_window import MAX_HELD

MAX_ADAPTIVE_WINDOW: Final = 16_777_216
"""The largest window in bytes that an estimate may request, as in other gRPC implementations."""
FIRST_WINDOW: Final = 4_194_304
"""The most bytes in flight before the rate is known. Doubling up to it would cost a new connection four round trips."""
_FIRST_RATE: Final = 125e6
"""Bytes per second that a link is assumed to carry before its rate is known."""
_JITTER: Final = 0.005
"""Seconds by which the two event loops may delay a WINDOW_UPDATE."""
_MIN_SAMPLE: Final = 100_000
"""Bytes below which a round trip shows the sender's pace, and not the link's rate."""
_QUEUED_TRIPS: Final = 48
"""Consecutive round trips with a queue, after which the link is measured again."""
_SUSPECT: Final = 8
"""The weight of such a round trip if the bytes in flight do not explain its queue."""
_SLACK_SHARE: Final = 16
"""The estimate includes this fraction of the round trip, a sixteenth, so that ordinary variation leaves no gap."""
_FASTER: Final = 1.1
"""The factor by which a rate must exceed the best one to count as growth, and not as noise."""
_LONG_QUEUE: Final = 1.5
"""A round trip of this many times the shortest has met a queue that jitter does not explain."""


class BandwidthEstimator:
    """Estimates how many bytes should be in flight.

    Attributes:
        delay: The shortest round trip in seconds, taken to be that of an empty queue.
        tight: Bytes that fill the link and leave a short queue.
        ample: Bytes that fill it even if the estimate is low, for a transfer that can delay no other call.
    """

    __slots__ = ("_draining", "_is_guess", "_queued_trips", "_rate", "ample", "delay", "tight")

    def __init__(self) -> None:
        self.delay = inf
        self.tight = self.ample = 0
        self._is_guess = True
        self._queued_trips = self._draining = 0
        self._rate = 0.0

    def add(self, size: int, trip: float) -> None:
        """Update the estimate with a round trip of ``trip`` seconds, during which ``size`` bytes arrived."""
        self.delay = min(self.delay, trip)
        if self._is_guess:
            self.tight = self.ample = int(min(_FIRST_RATE * self.delay, FIRST_WINDOW))
        if size < _MIN_SAMPLE or trip <= 0:
            return
        if self._draining:
            self._draining -= 1
            if self._draining:
                return
            self.delay, self._rate = trip, 0.0
        self._estimate(size, trip)
        if self._queued_trips >= _QUEUED_TRIPS:
            # The route or the competing traffic may have changed. With half as much in flight, a queue of our own
            # making drains in one round trip, and the next one shows the link as it is now.
            self._draining = 2
            self.tight = self.ample = self.tight // 2

    def _estimate(self, size: int, trip: float) -> None:
        delay = self.delay
        rate = size / trip
        was_queued = self._queued_trips > 0
        slack = delay / _SLACK_SHARE + min(delay, _JITTER)
        is_faster = rate > _FASTER * self._rate
        self._rate = max(rate, self._rate)
        needed = self._rate * (delay + slack)
        if trip > delay + slack / 2:
            is_unexplained = trip > _LONG_QUEUE * delay and size < self.tight + 2 * MAX_HELD
            self._queued_trips += _SUSPECT if is_unexplained else 1
        else:
            self._queued_trips = 0
            if is_faster:  # the window was the limit, so try twice as much
                needed *= 2
            needed = max(self.tight, needed)
        # With little in flight, one late acknowledgement may only mean that a process was busy.
        if size >= self.tight / 2 or (was_queued and self._queued_trips):
            self._is_guess = False
            self.tight = int(min(needed, MAX_ADAPTIVE_WINDOW))
            self.ample = min(2 * self.tight, MAX_ADAPTIVE_WINDOW)
