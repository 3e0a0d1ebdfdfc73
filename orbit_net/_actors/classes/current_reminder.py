"""The reminder that a turn is running, as its method sees it."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Final

from orbit_net._base.public import set_module

if TYPE_CHECKING:
    from orbit_net._actors.classes.records.reminders import Reminder

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


@set_module("orbit_net.actors")
@dataclass(frozen=True, slots=True)
class CurrentReminder:
    """The running attempt of a reminder; see :attr:`Actor.reminder`.

    Attributes:
        name: The name that was passed to :meth:`Actor.set_reminder`.
        due: Its time in the schedule, in UTC and to the millisecond. It is the same in each attempt.
        attempt: Starts at 1 for each due time. Attempts that have raised or were cancelled both count.
    """

    name: str
    due: datetime
    attempt: int


def next_attempt_of(name: str, reminder: Reminder) -> CurrentReminder:
    """Return the attempt that follows the stored failures of a reminder."""
    return CurrentReminder(name, _EPOCH + timedelta(milliseconds=reminder.due), reminder.failures + 1)
