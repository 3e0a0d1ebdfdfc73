"""The statistics of a benchmark run: latencies by status, errors, and a timeline."""

from __future__ import annotations

from collections import Counter
from typing import Final

from orbit_net._base.public import set_module
from orbit_net._tools.benchmark.latencies import Latencies
from orbit_net._tools.benchmark.timeline import Timeline
from orbit_net.status import Status

_TEXTS: Final = 50
"""The number of distinct error messages that are kept: some servers put a timestamp or ID into each."""
_OTHERS: Final = "(other messages)"


@set_module("orbit_net.benchmark")
class Results:
    """The statistics of a benchmark's finished calls, by status. Memory use does not grow with their number."""

    def __init__(self) -> None:
        self.latencies: dict[Status, Latencies] = {}
        self.errors: Counter[tuple[Status, str]] = Counter()
        """The count of each error. Only the first 50 distinct messages are kept."""
        self.timeline = Timeline()

    def add(self, status: Status, latency: float, ended: float, text: str = "") -> None:
        """Record a call that took ``latency`` seconds and finished ``ended`` seconds into the run."""
        latencies = self.latencies.get(status)
        if latencies is None:
            latencies = self.latencies[status] = Latencies()
        latencies.add(latency)
        failed = status is not Status.OK
        if failed:
            known = len(self.errors) < _TEXTS or (status, text) in self.errors
            self.errors[status, text if known else _OTHERS] += 1
        self.timeline.add(ended, latency, failed=failed)

    @property
    def count(self) -> int:
        """The number of finished calls."""
        return sum(latencies.count for latencies in self.latencies.values())

    def latencies_of(self, *, errors: bool) -> Latencies:
        """Return the latencies of the successful calls, or with ``errors``, of all calls."""
        found = Latencies()
        for status, latencies in self.latencies.items():
            if errors or status is Status.OK:
                found.update(latencies)
        return found

    def __repr__(self) -> str:
        counts = ", ".join(f"{latencies.count} {status.name}" for status, latencies in self.latencies.items())
        return f"<Results: {counts or 'none'}>"
