"""Aggregates a benchmark's finished calls into a timeline with a bounded number of equal intervals."""

from __future__ import annotations

from typing import Final

from orbit_net._base.public import set_module

_PARTS: Final = 120
"""The maximum number of intervals."""
_FIRST_WIDTH: Final = 0.1
"""The initial length of an interval, in seconds."""


@set_module("orbit_net.benchmark")
class Part:
    """Statistics of the calls that finished in one interval of a benchmark's timeline."""

    __slots__ = ("calls", "errors", "longest")

    def __init__(self) -> None:
        self.calls = 0
        self.errors = 0
        """The number of failed calls."""
        self.longest = 0.0
        """The highest latency, in seconds."""

    def update(self, other: Part) -> None:
        """Merge the statistics of another timeline interval into this one."""
        self.calls += other.calls
        self.errors += other.errors
        self.longest = max(self.longest, other.longest)


@set_module("orbit_net.benchmark")
class Timeline:
    """A benchmark's calls, grouped by finishing time into intervals of ``width`` seconds.

    When there are more than 120 intervals, adjacent ones are merged and the width doubles.
    """

    __slots__ = ("parts", "width")

    def __init__(self) -> None:
        self.width = _FIRST_WIDTH
        self.parts: list[Part] = []

    def add(self, at: float, latency: float, *, failed: bool) -> None:
        """Record a call that finished ``at`` seconds into the run."""
        while (place := int(at / self.width)) >= _PARTS:
            self._halve()
        while place >= len(self.parts):
            self.parts.append(Part())
        part = self.parts[place]
        part.calls += 1
        part.errors += failed
        part.longest = max(part.longest, latency)

    def _halve(self) -> None:
        self.width *= 2
        for first, second in zip(self.parts[::2], self.parts[1::2], strict=False):
            first.update(second)
        del self.parts[1::2]
