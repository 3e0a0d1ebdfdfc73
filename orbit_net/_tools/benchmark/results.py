"""What has become of the calls of a run."""

from __future__ import annotations

from collections import Counter
from typing import Final

from orbit_net._base.public import set_module
from orbit_net._tools.benchmark.latencies import Latencies
from orbit_net._tools.benchmark.timeline import Timeline
from orbit_net.status import Status

_TEXTS: Final = 50
"""Different errors that are kept: some servers put the time, or a number, into each."""
_OTHERS: Final = "(other texts)"


@set_module("orbit_net.benchmark")
class Results:
    """Counts calls that have ended, by their status; its size does not depend on how many they are."""

    def __init__(self) -> None:
        self.latencies: dict[Status, Latencies] = {}
        self.errors: Counter[tuple[Status, str]] = Counter()
        """How often each error came; of more than 50 different ones the first 50 have their text."""
        self.timeline = Timeline()

    def add(self, status: Status, latency: float, ended: float, text: str = "") -> None:
        """Count a call that took ``latency`` seconds and ended so many seconds after the run began."""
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
        """How many calls have ended."""
        return sum(latencies.count for latencies in self.latencies.values())

    def latencies_of(self, *, errors: bool) -> Latencies:
        """Return how long calls took that were answered with OK, or with ``errors`` all of them."""
        found = Latencies()
        for status, latencies in self.latencies.items():
            if errors or status is Status.OK:
                found.update(latencies)
        return found

    def __repr__(self) -> str:
        counts = ", ".join(f"{latencies.count} {status.name}" for status, latencies in self.latencies.items())
        return f"<Results: {counts or 'none'}>"
