"""When a process that has ended is started anew, and when that has no point any more. Pure: time is an argument."""

from __future__ import annotations

from typing import Final

_SETTLED: Final = 10.0
"""Seconds after which the end of a process says nothing about its begin."""
_PAUSES: Final = (0.0, 0.5, 1.0, 2.0, 4.0)
"""Seconds before each further start. One that was killed is replaced at once; one that cannot begin, a resource is
missing for say, is given time."""


class Restarts:
    """Counts how often in a row a process has ended soon after its begin."""

    __slots__ = ("failures",)

    def __init__(self) -> None:
        self.failures = 0

    def next(self, lived: float) -> float | None:
        """Return the seconds to wait after a process that has served for ``lived`` seconds; None to give up."""
        self.failures = 1 if lived >= _SETTLED else self.failures + 1
        return _PAUSES[self.failures - 1] if self.failures <= len(_PAUSES) else None

    def __repr__(self) -> str:
        return f"<Restarts after {self.failures} failures>"
