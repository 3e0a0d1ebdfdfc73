"""Sheds the calls of a method whose nested calls queue at another actor or node. No I/O.

A started turn runs to its end, so its nested calls cannot be shed for its deadline. Their queue shrinks only if fewer
turns start, although the node that starts them may be idle.
"""

from __future__ import annotations

from collections import deque
from math import inf
from typing import Final

_SAMPLES: Final = 16
_LATE: Final = 5
"""Late calls among the samples from which the limit applies."""
_MIN_LIMIT: Final = 4.0
_PAUSE: Final = 60
"""Timeouts for which a limit that did not help stays off."""


class CallerLimit:
    """The concurrency limit of one method on one node. It applies only after calls that can be fast have been late."""

    def __init__(self) -> None:
        self._running: dict[object, float] = {}
        self._ended: deque[tuple[float, bool]] = deque(maxlen=_SAMPLES)
        self._limit = self._fastest = inf
        self._timeout = 0.0
        self._since = self._needed_at = self._off_until = -inf

    def admit(self, call: object, now: float, timeout: float) -> bool:
        """Count a starting call, or return False to shed it."""
        if self._limit < inf and now - self._needed_at > 2 * self._timeout:
            self._lift(now)
        if len(self._running) >= self._limit and timeout < 2 * self._timeout:
            oldest = next(iter(self._running.values()))
            if now - (oldest if oldest > self._since else self._ended[-1][0]) > 2 * self._timeout:
                self._lift(now + _PAUSE * self._timeout)  # the calls hang, and a queue would move
            elif now - oldest > self._timeout / 10:
                self._needed_at = now
                return False
        self._running[call] = now
        return True

    def withdraw(self, call: object) -> None:
        """Stop counting a call."""
        self._running.pop(call, None)

    def finish(self, call: object, started: float, now: float, timeout: float) -> None:
        """Count a call that has ended."""
        self.withdraw(call)
        seconds, ended = now - started, self._ended
        self._fastest = min(self._fastest, seconds)
        ended.append((now, is_late := seconds > timeout))
        if self._limit < inf:
            if started > self._since:  # this settles where one call in six is slow
                self._limit = max(_MIN_LIMIT, self._limit + (-0.5 if seconds > 0.8 * timeout else 0.1))
        elif is_late and now > self._off_until and self._fastest < timeout / 2:
            span = now - ended[0][0]
            if span > 0 and sum(late for _, late in ended) >= _LATE:
                # Little's law, for calls that take 40 % of their timeout.
                self._limit = max(_MIN_LIMIT, len(ended) / span * 0.4 * timeout)
                self._timeout, self._since, self._needed_at = timeout, now, now

    def _lift(self, until: float) -> None:
        self._limit, self._off_until = inf, until
        self._ended.clear()
