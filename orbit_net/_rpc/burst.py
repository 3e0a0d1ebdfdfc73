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
CALL_PASSES: Final = 3
"""Passes that a small call needs: to read its request, run its handler and write the response."""
_AWAKE_PASSES: Final = 2 * CALL_PASSES + 1
"""Passes within which a task that does not sleep runs again, even if it awaits tasks of its own."""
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
    """Filters the time that other tasks take between two turns of queued work: only what runs in every pass counts.

    A lone *pause* of 80 ms would otherwise become a stall of 240 ms, in which a Raft leader sends no heartbeat. And a
    periodic task, which leaves the time between its ticks to queued work anyway, would lose its rate.

    Only short turns tell a periodic task from one that polls, since both are due after a long turn. A periodic task
    that is late also runs twice in a row. So the first two pauses in a row earn nothing at first. If more follow, the
    long turns make up for those two, a little each, and then the count starts again. A task that polls thus yields the
    whole share, and one that was mistaken for it gets its rate back.
    """

    def __init__(self) -> None:
        self._last_pause = 0.0
        self._recurs_until = inf
        self._quiet_passes = 0
        self._in_a_row = 1  # the first turn is short, so it has made no task late
        self._withheld = 0.0

    @property
    def passes_to_wait(self) -> int:
        """The passes without a pause that would show the task of the last one to be asleep."""
        return _AWAKE_PASSES - self._quiet_passes if self._last_pause else 0

    def of(self, seconds: float, now: float, passes: int = 1) -> float:
        """Record that other tasks took ``seconds`` of the last ``passes``, and return the time that earns a share."""
        is_pause = seconds > 2 * BUDGET  # the share of less delays no heartbeat by much
        self._quiet_passes = 0 if is_pause else self._quiet_passes + passes
        if self._quiet_passes > _AWAKE_PASSES or now - seconds > self._recurs_until:
            self._in_a_row = 0
            self._withheld = 0.0
        earning = self._count_pause(seconds) if is_pause else seconds
        # A later turn belongs to another backlog. On trio, two turns may come in a row.
        self._recurs_until = now + 2 * share_beside(max(self._last_pause, earning, BUDGET))
        return earning

    def _count_pause(self, seconds: float) -> float:
        recurring = min(seconds, 2 * self._last_pause)  # on trio, a task may run twice between two turns
        self._last_pause = seconds
        self._in_a_row += 1
        if self._in_a_row <= 2:
            self._withheld += seconds
            return 0.0
        made_up = min(self._withheld, BUDGET)
        self._withheld -= made_up
        if not self._withheld:
            self._in_a_row = 0
        return recurring + made_up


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
