"""A sliding-window event counter. Does no I/O; the time is an argument."""

from __future__ import annotations

from collections import deque


class SlidingWindow:
    """Counts events in buckets of ``step`` seconds. A bucket expires ``seconds`` after its end."""

    __slots__ = ("_buckets", "_seconds", "_step")

    def __init__(self, seconds: float, step: int = 1) -> None:
        self._seconds = seconds
        self._step = step
        self._buckets: deque[list[int]] = deque()  # start time and count; empty buckets are omitted

    def add(self, now: float) -> None:
        """Count an event."""
        start = int(now // self._step) * self._step
        if self._buckets and self._buckets[-1][0] == start:
            self._buckets[-1][1] += 1
        else:
            self._buckets.append([start, 1])
            self._expire(now)

    def total(self, now: float) -> int:
        """Return the number of events in the window."""
        self._expire(now)
        return sum(count for _, count in self._buckets)

    @property
    def start(self) -> int:
        """The start time of the oldest bucket. Raises IndexError if the window is empty."""
        return self._buckets[0][0]

    def _expire(self, now: float) -> None:
        while self._buckets and self._buckets[0][0] + self._step <= now - self._seconds:
            self._buckets.popleft()
