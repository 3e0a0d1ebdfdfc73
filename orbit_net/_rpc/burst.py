"""Limits how long a task may handle messages without yielding to the event loop.

A task whose next message is always ready never has to wait, so it would keep all other tasks from running. Such a task
yields after 10 ms or 64 messages, whichever comes first.

Beside other tasks that take long, 10 ms per pass would be too little. Queued work then gets :func:`share_beside`.
"""

from __future__ import annotations

from math import inf
from typing import Final

BUDGET: Final = 0.01
"""Seconds of user code after which the runtime gets the event loop. A health check needs about three such passes."""
_MAX_MESSAGES: Final = 64
"""Messages after which a task yields even if the clock has not advanced, as in virtual time."""
MAX_SHARE: Final = 0.25
"""The most seconds that queued work gets in one pass. A pause of the whole process must not be followed by a stall."""
_SHARE_OF_LOOP: Final = 2
"""Seconds that queued work earns for each second that other tasks have run. It then takes 1.5 times as long."""
ROUND_GROWTH: Final = 2
"""Tasks that a queue wakes for each that its last round started. Costs are unknown, and doubling soon fills a share."""


def share_beside(others: float) -> float:
    """Return the seconds that queued calls, or queued input, have earned while other tasks ran for ``others``."""
    return min(_SHARE_OF_LOOP * others, MAX_SHARE)


class RecurringTime:
    """Filters the time that other tasks take between two turns of queued work, so that a lone pause earns no share.

    A pause of 80 ms would otherwise become a stall of 240 ms, in which a Raft leader sends no heartbeat.
    """

    def __init__(self) -> None:
        self._last_pause = 0.0
        self._recurs_until = -inf

    def of(self, seconds: float, now: float) -> float:
        """Record that other tasks have just run for ``seconds``, and return the part that earns a share."""
        if seconds <= 2 * BUDGET:  # its share delays no heartbeat by much
            return seconds
        recurring = 0.0
        if now - seconds <= self._recurs_until:
            recurring = min(seconds, 2 * self._last_pause)  # on trio, a task may run twice between two turns
        self._last_pause = seconds
        # If the next pause starts later than this, queued work has had more than its share anyway.
        self._recurs_until = now + (_SHARE_OF_LOOP + 1) * seconds
        return recurring


class Burst:
    """Decides when a task that handles messages without waiting must yield to the event loop."""

    __slots__ = ("_count", "_until")

    def __init__(self) -> None:
        self._count = 0
        self._until = inf

    def is_over(self, now: float) -> bool:
        """Count a message, and return whether to yield before it: after 64 messages, or when the budget is used."""
        self._count += 1
        if self._count == 1:
            self._until = now + BUDGET
        elif self._count >= _MAX_MESSAGES or now > self._until:
            self._count = 0
            return True
        return False
