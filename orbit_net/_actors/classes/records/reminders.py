"""The schedule of a stored reminder. No I/O; all times are milliseconds since the epoch."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, NamedTuple

from orbit_net._actors.classes.encoding.conversion import within
from orbit_net._actors.classes.encoding.values import Converters

if TYPE_CHECKING:
    from collections.abc import Mapping

CLOCK_STEP: Final = 10_000
"""A reminder that was scheduled further than this in the future was scheduled by a clock that has since gone back."""
_MAX_BACKOFF: Final = 300
"""Maximum seconds before a failed reminder is attempted again."""


class Reminder(NamedTuple):
    """A stored reminder.

    Attributes:
        method: The name of the actor's method.
        arguments: Its arguments, as JSON values.
        due: The next time in its schedule.
        every: Its period, or None.
        failures: The failed attempts since ``due``.
        retry: The time of the next attempt, if that is not ``due``.
        since: The time on the clock from which ``due`` or ``retry`` was computed; None for a fixed time.
        tags: The tags of the arguments.
        error: The reason of the last failed attempt since ``due``, as a caller would get it, or None.
    """

    method: str
    arguments: list[Any]
    due: int
    every: int | None = None
    failures: int = 0
    retry: int | None = None
    since: int | None = None
    tags: Any = None
    error: str | None = None

    @property
    def next_attempt(self) -> int:
        """The next firing time."""
        return self.due if self.retry is None else self.retry

    def fields(self) -> dict[str, Any]:
        """Return the JSON object."""
        return {name: one for name, one in self._asdict().items() if one is not None or name not in _OPTIONAL}

    def fired(self, now: int) -> Reminder | None:
        """Return the reminder for its next period, or None. Missed periods are skipped."""
        if self.every is None:
            return None
        due = self.due + ((now - self.due) // self.every + 1) * self.every
        return self._replace(due=due, failures=0, retry=None, since=now, error=None)

    def backoff(self) -> float:
        """Return the seconds until the attempt after a failure."""
        return float(min(2 ** min(self.failures, 10), _MAX_BACKOFF))

    def postponed(self, seconds: float, now: int, *, failed: bool) -> Reminder:
        """Return the reminder for another attempt."""
        return self._replace(failures=self.failures + failed, retry=now + int(seconds * 1_000), since=now)

    def corrected(self, now: int) -> Reminder:
        """Return the reminder for a clock that may have been set back.

        It then continues in its period. ``due`` stays, because it is right again if this clock is the wrong one.
        """
        if self.since is None:
            return self
        if self.since <= now + CLOCK_STEP:
            is_early = self.retry is not None and self.retry < self.since
            return self._replace(retry=None) if is_early else self
        if self.retry is not None and self.retry >= self.since:  # it has failed
            return self._replace(retry=now, since=now)
        if self.retry is None and self.every is not None:
            delay = self.due - self.since
            retry = now + (delay if delay > self.every else (self.due - now) % self.every)
            return self._replace(retry=retry) if retry < self.since else self
        return self


_OPTIONAL: Final = ("since", "tags", "error")
_read: Final = Converters().of(Reminder).decode


def read_reminders(document: Mapping[str, Any]) -> dict[str, Reminder]:
    """Return the reminders of a parsed record. Raises :class:`Mismatch`, or another error if it has the wrong form."""
    return {
        name: within("reminders", _read, [one.get(key) if key in _OPTIONAL else one[key] for key in Reminder._fields])
        for name, one in document.get("reminders", {}).items()
    }
