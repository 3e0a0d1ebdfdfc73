"""Durations, of which only how many there were of about each length is kept."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from orbit_net._base.public import set_module

if TYPE_CHECKING:
    from collections.abc import Sequence


_STEP: Final = 1.01
"""A bucket ends at so many times the length at which it begins: quantiles are right to half a percent."""
_BUCKETS_PER_E: Final = 1 / math.log(_STEP)
_SHORTEST: Final = 1e-6
"""Seconds; what is shorter is counted with it, for no call over a network is."""


@set_module("orbit_net.benchmark")
@dataclass(frozen=True, slots=True)
class Bar:
    """How many durations were at most ``limit`` seconds long, and longer than the limit of the bar before."""

    limit: float
    count: int


@set_module("orbit_net.benchmark")
class Latencies:
    """Durations in seconds, in the memory of some 1,000 numbers however many they are.

    ``shortest``, ``longest`` and ``total`` are exact; :meth:`quantiles` are right to 0.5 %, by buckets that grow with
    the durations (Masson, Rim and Lee, "DDSketch", VLDB 2019, section 2).
    """

    __slots__ = ("_buckets", "count", "longest", "shortest", "total")

    def __init__(self) -> None:
        self._buckets: dict[int, int] = {}
        self.count = 0
        self.total = 0.0
        self.shortest = math.inf
        self.longest = 0.0

    def add(self, seconds: float) -> None:
        """Count one duration."""
        self.count += 1
        self.total += seconds
        if seconds < self.shortest:
            self.shortest = seconds
        if seconds > self.longest:
            self.longest = seconds
        bucket = math.ceil(math.log(max(_SHORTEST, seconds)) * _BUCKETS_PER_E)
        self._buckets[bucket] = self._buckets.get(bucket, 0) + 1

    def update(self, others: Latencies) -> None:
        """Count the durations of another one as well."""
        self.count += others.count
        self.total += others.total
        self.shortest = min(self.shortest, others.shortest)
        self.longest = max(self.longest, others.longest)
        for bucket, count in others._buckets.items():
            self._buckets[bucket] = self._buckets.get(bucket, 0) + count

    @property
    def average(self) -> float:
        """The arithmetic mean; 0 of none."""
        return self.total / self.count if self.count else 0.0

    def quantiles(self, shares: Sequence[float]) -> list[float]:
        """Return the duration that each of ``shares`` (0 to 1, ascending) does not exceed; nothing of none."""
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
        """Return at most so many bars from the shortest to the longest, each limit the same multiple of the one before.

        So one call that took a hundred times as long as the others leaves something to be seen of these.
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
