"""Converts cumulative call counters and latency histograms to rates and quantiles."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit_net.proto.orbit.node import LatencyReport


@dataclass(frozen=True, slots=True)
class Traffic:
    """The traffic between two reports. None means unknown."""

    calls: float | None = None
    """Calls per second."""
    errors: float | None = None
    """Failed calls per second."""
    median: float | None = None
    """The median latency in seconds."""
    slow: float | None = None
    """The 99th percentile latency in seconds."""


_UNKNOWN: Final = Traffic()
_LEAST: Final = 0.01
"""The minimum seconds between two reports from which a rate is computed."""


@dataclass(frozen=True, slots=True)
class Totals:
    """Cumulative counts of finished calls and errors, with a latency histogram."""

    calls: int = 0
    errors: int = 0
    bounds: tuple[float, ...] = ()
    counts: tuple[int, ...] = ()

    @classmethod
    def of(cls, outcomes: Mapping[str, int], good: str, latency: LatencyReport | None = None) -> Totals:
        """Build totals from counts by outcome. Every outcome except ``good`` is an error."""
        calls = sum(outcomes.values())
        return cls.with_latency(calls, calls - outcomes.get(good, 0), latency)

    @classmethod
    def with_latency(cls, calls: int, errors: int, latency: LatencyReport | None) -> Totals:
        """Build totals from counts. A malformed histogram is ignored."""
        if latency is None or len(latency.counts) != len(latency.bounds) + 1:
            return cls(calls, errors)
        bounds = tuple(latency.bounds)
        if not bounds or bounds[0] < 0 or not all(map(math.isfinite, bounds)) or list(bounds) != sorted(bounds):
            return cls(calls, errors)
        return cls(calls, errors, bounds, tuple(latency.counts))

    def __add__(self, other: Totals) -> Totals:
        """Add two totals. Histograms with different bounds are dropped."""
        calls, errors = self.calls + other.calls, self.errors + other.errors
        if not self.counts or not other.counts:
            return Totals(calls, errors, self.bounds or other.bounds, self.counts or other.counts)
        if self.bounds != other.bounds:
            return Totals(calls, errors)
        return Totals(calls, errors, self.bounds, tuple(map(int.__add__, self.counts, other.counts)))

    def traffic(self, before: Totals | None, seconds: float | None) -> Traffic:
        """Return the traffic in the ``seconds`` since the totals ``before``; ``seconds`` is None for a first report."""
        if seconds is None or seconds < _LEAST:
            return _UNKNOWN
        before = before or Totals()
        # A counter that decreased was reset, for example by a reconnection. Count from zero, as Prometheus's rate()
        # does.
        if self.calls < before.calls or self.errors < before.errors:
            before = Totals()
        counts = self.counts
        if before.bounds == self.bounds:
            counts = tuple(max(0, now - then) for now, then in zip(counts, before.counts, strict=True))
        return Traffic(
            (self.calls - before.calls) / seconds,
            (self.errors - before.errors) / seconds,
            _quantile(self.bounds, counts, 0.5),
            _quantile(self.bounds, counts, 0.99),
        )


def _quantile(bounds: tuple[float, ...], counts: tuple[int, ...], share: float) -> float | None:
    """Return a quantile by linear interpolation within its bucket, like Prometheus's histogram_quantile()."""
    rank = share * sum(counts)
    if not rank or not bounds:
        return None
    lower, passed = 0.0, 0
    for bound, count in zip(bounds, counts, strict=False):
        if passed + count >= rank:
            return lower + (bound - lower) * (rank - passed) / count
        lower, passed = bound, passed + count
    return bounds[-1]  # in the overflow bucket, which has no upper bound
