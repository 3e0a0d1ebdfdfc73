"""What a run was like from its beginning to its end, in a bounded number of equal parts."""

from __future__ import annotations

from typing import Final

from orbit_net._base.public import set_module

_PARTS: Final = 120
"""At most; a picture shows no more of them."""
_FIRST_WIDTH: Final = 0.1
"""Seconds of a part, as long as the run is short."""


@set_module("orbit_net.benchmark")
class Part:
    """The calls that ended in one part of a run."""

    __slots__ = ("calls", "errors", "longest")

    def __init__(self) -> None:
        self.calls = 0
        self.errors = 0
        """Those of them that have failed."""
        self.longest = 0.0
        """Seconds that the slowest of them took."""

    def update(self, other: Part) -> None:
        """Take in what happened in another one."""
        self.calls += other.calls
        self.errors += other.errors
        self.longest = max(self.longest, other.longest)


@set_module("orbit_net.benchmark")
class Timeline:
    """Parts of ``width`` seconds; when they would be more than 120, each two become one."""

    __slots__ = ("parts", "width")

    def __init__(self) -> None:
        self.width = _FIRST_WIDTH
        self.parts: list[Part] = []

    def add(self, at: float, latency: float, *, failed: bool) -> None:
        """Count a call that ended ``at`` seconds after the run began."""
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
