"""What goes to an endpoint and comes back: the sizes of calls, and how many of them fail at the moment."""

from __future__ import annotations

from collections import deque
from math import inf
from typing import TYPE_CHECKING, Final

from orbit_net._base.observe.histogram import SIZES, Histogram
from orbit_net._base.read_only import ReadOnlyDict

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit_net._rpc.transport.stream import Stream


_STEP: Final = 10.0
"""Seconds that are counted together."""
_STEPS: Final = 6
"""How many of them the rate is of: a minute."""


class ByteCount:
    """Counts the bytes of one call, where no observer does: a :class:`~orbit_net._rpc.transport.stream.StreamMeter`."""

    __slots__ = ("received_bytes", "sent_bytes")

    tells = ends = False

    def __init__(self) -> None:
        self.sent_bytes = self.received_bytes = 0

    def on_sent(self, message: bytes) -> None:
        """Never called: it does not tell."""

    def on_received(self, message: bytes) -> None:
        """Never called: it does not tell."""

    def on_inflated(self, size: int) -> None:
        """Ignore what a message was before: its bytes on the wire are counted."""

    def on_released(self, stream: Stream) -> None:
        """Never called: the call tells when it is over."""


class EndpointTraffic:
    """What the calls to one endpoint were like."""

    __slots__ = ("_last", "_received", "_sent")

    def __init__(self) -> None:
        self._sent = Histogram(SIZES)
        self._received = Histogram(SIZES)
        self._last: deque[list[int]] = deque(maxlen=_STEPS)
        """The number of a step, and its calls and failures; steps without calls are left out."""

    def count(self, size: ByteCount, now: float, *, failed: bool) -> None:
        """Count a call that is over."""
        self._sent.record(size.sent_bytes)
        self._received.record(size.received_bytes)
        step = int(now // _STEP)
        if not self._last or self._last[-1][0] != step:
            self._last.append([step, 0, 0])
        self._last[-1][1] += 1
        self._last[-1][2] += failed

    def error_rate(self, now: float) -> float:
        """Return the share of the last minute's calls that failed; 0 without any."""
        first = now // _STEP - _STEPS
        steps = [(calls, failures) for step, calls, failures in self._last if step > first]
        return sum(failures for _, failures in steps) / (sum(calls for calls, _ in steps) or 1)

    @property
    def request_sizes(self) -> Mapping[float, int]:
        """How many calls have sent up to so many bytes."""
        return _by_bound(self._sent)

    @property
    def response_sizes(self) -> Mapping[float, int]:
        """How many calls have received up to so many bytes."""
        return _by_bound(self._received)


def _by_bound(spread: Histogram) -> Mapping[float, int]:
    return ReadOnlyDict(zip((*spread.bounds, inf), spread.counts, strict=True))
