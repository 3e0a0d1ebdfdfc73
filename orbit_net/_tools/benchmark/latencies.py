"""A latency histogram with logarithmic buckets and bounded memory."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from orbit_net._base.public import set_module

if TYPE_CHECKING:
    from collections.abc import Sequence


_STEP: Final = 1.01
"""The ratio of a bucket's upper to its lower bound, which makes quantiles accurate to 0.5 %."""
_BUCKETS_PER_E: Final = 1 / math.log(_STEP)
_SHORTEST: Final = 1e-6
"""Seconds. Shorter durations are counted in this bucket."""


@set_module("orbit_net.benchmark")
@dataclass(frozen=True, slots=True)
class Bar:
    """A histogram bar: the ``count`` of durations above the previous bar's limit and at most ``limit`` seconds."""

    limit: float
    count: int


@set_module("orbit_net.benchmark")
class Latencies:
    """A histogram of durations in seconds, with at most about 1,000 buckets.

    ``shortest``, ``longest`` and ``total`` are exact. :meth:`quantiles` are accurate to 0.5 %, because the buckets grow
    logarithmically (Masson, Rim and Lee, "DDSketch", VLDB 2019, section 2).
    """

    __slots__ = ("_buckets", "count", "longest", "shortest", "total")

    def __init__(self) -> None:
        self._buckets: dict[int, int] = {}
        self.count = 0
        self.total = 0.0
        self.shortest = math.inf
        self.longest = 0.0

    def add(self, seconds: float) -> None:
        """Record one duration."""
        self.count += 1
        self.total += seconds
        if seconds < self.shortest:
            self.shortest = seconds
        if seconds > self.longest:
            self.longest = seconds
        bucket = math.ceil(math.log(max(_SHORTEST, seconds)) * _BUCKETS_PER_E)
        self._buckets[bucket] = self._buckets.get(bucket, 0) + 1

    def update(self, others: Latencies) -> None:
        """Merge another histogram into this one."""
        self.count += others.count
        self.total += others.total
        self.shortest = min(self.shortest, others.shortest)
        self.longest = max(self.longest, others.longest)
        for bucket, count in others._buckets.items():
            self._buckets[bucket] = self._buckets.get(bucket, 0) + count

    @property
    def average(self) -> float:
        """The mean duration in seconds; 0 if the histogram is empty."""
        return self.total / self.count if self.count else 0.0

    def quantiles(self, shares: Sequence[float]) -> list[float]:
        """Return the duration at each quantile in ``shares`` (ascending, 0 to 1); an empty list without samples."""
        found: list[float] = []
        if not self.count:
            return found
        passed = 0
        for bucket in sorted(self._buckets):
            passed += self._buckets[bucket]
            while len(found) < len(shares) and int(shares[len(found)] * (self.count - 1)) < passed:
                found.append(self._within(2 * _STEP**bucket / (_STEP + 1)))
        return found

    def bars(self, most: int) -> list[Bar]:
        """Return the latency histogram as at most ``most`` bars of logarithmic width, shortest durations first.

        The scale keeps the bulk of the samples visible when there are outliers.
        """
        if not self.count:
            return []
        first, last = min(self._buckets), max(self._buckets)
        width = math.ceil((last - first + 1) / most)
        counts = [0] * math.ceil((last - first + 1) / width)
        for bucket, count in self._buckets.items():
            counts[(bucket - first) // width] += count
        limits = (self._within(_STEP ** (first + (place + 1) * width - 1)) for place in range(len(counts)))
        return [Bar(limit, count) for limit, count in zip(limits, counts, strict=True)]

    def _within(self, seconds: float) -> float:
        return min(max(seconds, self.shortest), self.longest)

    def __repr__(self) -> str:
        return f"<Latencies of {self.count}, {self.average:g} s on average>"
