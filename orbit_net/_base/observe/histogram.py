"""A histogram, and the bucket boundaries of gRPC's metrics."""

from __future__ import annotations

from bisect import bisect_left
from typing import Final

LATENCIES: Final = (
    *(0.0, 0.00001, 0.00005, 0.0001, 0.0003, 0.0006, 0.0008, 0.001, 0.002, 0.003, 0.004, 0.005, 0.006, 0.008, 0.01),
    *(0.013, 0.016, 0.02, 0.025, 0.03, 0.04, 0.05, 0.065, 0.08, 0.1, 0.13, 0.16, 0.2, 0.25, 0.3, 0.4, 0.5, 0.65, 0.8),
    *(1.0, 2.0, 5.0, 10.0, 20.0, 50.0, 100.0),
)
"""Upper bounds in seconds of the latency buckets (gRFC A66, "Units")."""
SIZES: Final = (0, *(1_024 << shift for shift in (0, 1, 2, 4, 6, 8, 10, 12, 14, 16, 18, 20, 22)))
"""Upper bounds in bytes of the size buckets (gRFC A66, "Units")."""


class Histogram:
    """Counts per bucket and the sum of all values. The last bucket is above all ``bounds``. Not thread-safe."""

    __slots__ = ("bounds", "counts", "total")

    def __init__(self, bounds: tuple[float, ...]) -> None:
        self.bounds = bounds
        self.counts = [0] * (len(bounds) + 1)
        self.total: float = 0

    def record(self, value: float) -> None:
        """Count ``value``."""
        index = bisect_left(self.bounds, value)
        self.counts[index] += 1
        self.total += value
