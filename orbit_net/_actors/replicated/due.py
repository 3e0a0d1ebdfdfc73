"""The reminder that an actor of a Raft group fires next. No I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from orbit_net._actors.classes.records.schedule import after_failed_reminder, due_reminder

if TYPE_CHECKING:
    from orbit_net._actors.classes.records.document import Document
    from orbit_net._actors.classes.records.reminders import Reminder
    from orbit_net.model import InvocationFailure


class DueReminder(NamedTuple):
    """A reminder of ``document`` that is due at ``now``, in milliseconds since the epoch."""

    document: Document
    name: str
    reminder: Reminder
    now: int

    def fired(self) -> Document:
        """Return the document without the reminder, or with its next time."""
        return self.document.with_reminder(self.name, self.reminder.fired(self.now))

    def failed(self, failure: InvocationFailure, now: int) -> Document:
        """Return the document after an attempt that has failed at ``now``."""
        return after_failed_reminder(self.document, self.name, failure, now)

    def postponed(self, seconds: float) -> Document:
        """Return the document in which the reminder waits, although no attempt has failed."""
        return self.document.with_reminder(self.name, self.reminder.postponed(seconds, self.now, failed=False))


def first_due(document: Document, now: int) -> DueReminder | None:
    """Return the earliest reminder of a document whose schedule is corrected, if it is due."""
    due = due_reminder(document, now)
    if due is None:
        return None
    name, reminder = due
    return DueReminder(document, name, reminder, now)
