"""A connection pool's traffic statistics per endpoint: call sizes and the recent error rate."""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING

from orbit_net._base.observe.histogram import SIZES, Histogram
from orbit_net._base.read_only import ReadOnlyDict
from orbit_net._base.sliding_window import SlidingWindow

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit_net._rpc.transport.stream import StreamOutcome


class ByteCount:
    """A :class:`~orbit_net._rpc.transport.stream.StreamMeter` that only counts bytes, for unobserved calls."""

    __slots__ = ("received_bytes", "sent_bytes")

    tells = ends = False

    def __init__(self) -> None:
        self.sent_bytes = self.received_bytes = 0

    def on_sent(self, message: bytes) -> None:
        """Do nothing: the stream updates ``sent_bytes`` itself."""

    def on_received(self, message: bytes) -> None:
        """Do nothing: the stream updates ``received_bytes`` itself."""

    def on_inflated(self, size: int) -> None:
        """Do nothing: only compressed sizes are counted."""

    def on_released(self, stream: StreamOutcome) -> None:
        """Do nothing: the call reports its own end."""


class EndpointTraffic:
    """Size histograms and the recent error rate of the calls to one endpoint."""

    __slots__ = ("_calls", "_failures", "_received", "_sent")

    def __init__(self) -> None:
        self._sent = Histogram(SIZES)
        self._received = Histogram(SIZES)
        # Five whole buckets and the current one: the last minute.
        self._calls = SlidingWindow(50, step=10)
        self._failures = SlidingWindow(50, step=10)

    def count(self, size: ByteCount, now: float, *, failed: bool) -> None:
        """Count a finished call."""
        self._sent.record(size.sent_bytes)
        self._received.record(size.received_bytes)
        self._calls.add(now)
        if failed:
            self._failures.add(now)

    def error_rate(self, now: float) -> float:
        """Return the fraction of the last minute's calls that failed; 0 if there were none."""
        return self._failures.total(now) / (self._calls.total(now) or 1)

    @property
    def request_sizes(self) -> Mapping[float, int]:
        """The histogram of bytes sent per call, keyed by upper bound."""
        return _by_bound(self._sent)

    @property
    def response_sizes(self) -> Mapping[float, int]:
        """The histogram of bytes received per call, keyed by upper bound."""
        return _by_bound(self._received)


def _by_bound(spread: Histogram) -> Mapping[float, int]:
    return ReadOnlyDict(zip((*spread.bounds, inf), spread.counts, strict=True))
