"""What was counted since something began, and what that means for one second of now."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit_net.proto.orbit.node import LatencyReport


@dataclass(frozen=True, slots=True)
class Traffic:
    """What went through something between two reports; None for what they do not tell."""

    calls: float | None = None
    """In a second."""
    errors: float | None = None
    """Those of them that failed."""
    median: float | None = None
    """Seconds that half of them took at most."""
    slow: float | None = None
    """Seconds that 99 of 100 took at most."""


_UNKNOWN: Final = Traffic()
_LEAST: Final = 0.01
"""Seconds between two reports that make a rate."""


@dataclass(frozen=True, slots=True)
class Totals:
    """Calls that have ended, and how many of them took how long."""

    calls: int = 0
    errors: int = 0
    bounds: tuple[float, ...] = ()
    counts: tuple[int, ...] = ()

    @classmethod
    def of(cls, outcomes: Mapping[str, int], good: str, latency: LatencyReport | None = None) -> Totals:
        """Return those of calls by outcome, of which one is the ``good`` one."""
        calls = sum(outcomes.values())
        return cls.with_latency(calls, calls - outcomes.get(good, 0), latency)

    @classmethod
    def with_latency(cls, calls: int, errors: int, latency: LatencyReport | None) -> Totals:
        """Return those of so many calls; a histogram that is none is left out."""
        if latency is None or len(latency.counts) != len(latency.bounds) + 1:
            return cls(calls, errors)
        bounds = tuple(latency.bounds)
        if not bounds or bounds[0] < 0 or not all(map(math.isfinite, bounds)) or list(bounds) != sorted(bounds):
            return cls(calls, errors)
        return cls(calls, errors, bounds, tuple(latency.counts))

    def __add__(self, other: Totals) -> Totals:
        """Return those of both together; histograms of different bounds have no sum."""
        calls, errors = self.calls + other.calls, self.errors + other.errors
        if not self.counts or not other.counts:
            return Totals(calls, errors, self.bounds or other.bounds, self.counts or other.counts)
        if self.bounds != other.bounds:
            return Totals(calls, errors)
        return Totals(calls, errors, self.bounds, tuple(map(int.__add__, self.counts, other.counts)))

    def traffic(self, before: Totals | None, seconds: float | None) -> Traffic:
        """Return what a second had, of the ``seconds`` since ``before``; None where there was no report before."""
        if seconds is None or seconds < _LEAST:
            return _UNKNOWN
        before = before or Totals()
        # What counts less than before has begun anew, a link to a node that came back say: all of it is new then, as
        # Prometheus's rate() takes it.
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
    """Return what so many took at most, evenly spread within a bound, as Prometheus's histogram_quantile() does."""
    rank = share * sum(counts)
    if not rank or not bounds:
        return None
    lower, passed = 0.0, 0
    for bound, count in zip(bounds, counts, strict=False):
        if passed + count >= rank:
            return lower + (bound - lower) * (rank - passed) / count
        lower, passed = bound, passed + count
    return bounds[-1]  # above the last bound: nobody knows how far
