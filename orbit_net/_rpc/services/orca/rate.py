"""An event rate over a sliding window. Does no I/O; the time is an argument."""

from __future__ import annotations

from orbit_net._base.public import set_module
from orbit_net._base.sliding_window import SlidingWindow


@set_module("orbit_net.load")
class Rate:
    """Events per second over the last ``window`` seconds, counted in one-second buckets.

    Until a whole window has passed, the rate covers the time since the first event, and at least one second.
    """

    __slots__ = ("_first", "_window")

    def __init__(self, window: int = 10) -> None:
        self._window = SlidingWindow(window)
        self._first: float | None = None

    def add(self, now: float) -> None:
        """Count an event at time ``now``."""
        if self._first is None:
            self._first = now
        self._window.add(now)

    def per_second(self, now: float) -> float:
        """Return the events per second at time ``now``."""
        total = self._window.total(now)
        if self._first is None or not total:
            self._first = None  # restart after an idle period, which must not dilute the next rate
            return 0.0
        # The oldest bucket may start before the window. It counts in full, and so does its time.
        return total / max(now - max(self._first, self._window.start), 1.0)
