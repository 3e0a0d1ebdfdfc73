"""Whether somebody has set the clock on the wall. Nothing goes by it but people; time is an argument."""

from __future__ import annotations

from typing import Final

_NOTICED: Final = 1.0
"""Seconds: a time service that only corrects a clock moves it by far less between two looks."""


class WallClock:
    """Compares the time of day with a clock that nobody sets."""

    __slots__ = ("_ahead",)

    def __init__(self, wall: float, steady: float) -> None:
        self._ahead = wall - steady

    def step(self, wall: float, steady: float) -> float:
        """Return by how many seconds the time of day was set since the last look; 0 where it only went on."""
        before, self._ahead = self._ahead, wall - steady
        step = self._ahead - before
        return step if abs(step) >= _NOTICED else 0.0
