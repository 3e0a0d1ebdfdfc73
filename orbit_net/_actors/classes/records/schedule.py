"""Chooses the reminder of a document that fires next, and postpones one that has failed. No I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit_net._transports.streams.reply_to import CONFLICT

if TYPE_CHECKING:
    from orbit_net._actors.classes.records.document import Document
    from orbit_net._actors.classes.records.reminders import Reminder
    from orbit_net.model import InvocationFailure

_CONFLICT_BACKOFF: Final = 0.25
"""Seconds until a reminder is attempted again whose transaction met a conflict."""
MAX_ERROR: Final = 256
_MAX_ERRORS: Final = 16
"""The characters that a reminder keeps of its last failure, and the reminders of one actor that keep one."""


def with_corrected_reminders(document: Document, now: int) -> Document:
    """Return the document for a clock that may have been set back; the same object if nothing changes."""
    for name, reminder in document.reminders.items():
        if (corrected := reminder.corrected(now)) is not reminder:
            document = document.with_reminder(name, corrected)
    return document


def due_reminder(document: Document, now: int) -> tuple[str, Reminder] | None:
    """Return the earliest reminder with its name, if it is due."""
    earliest = min(document.reminders.items(), key=lambda item: item[1].next_attempt, default=None)
    return earliest if earliest is not None and earliest[1].next_attempt <= now else None


def after_failed_reminder(before: Document, name: str, failure: InvocationFailure, now: int) -> Document:
    """Return the document in which a reminder is postponed. A conflict between transactions is not its fault."""
    reminder, failed = before.reminders[name], failure.platform != CONFLICT
    seconds = reminder.backoff() if failed else _CONFLICT_BACKOFF
    if failed and (reminder.error or sum(bool(one.error) for one in before.reminders.values()) < _MAX_ERRORS):
        text = failure.description
        reminder = reminder._replace(error=text if len(text) <= MAX_ERROR else f"{text[: MAX_ERROR - 1]}…")
    return before.with_reminder(name, reminder.postponed(seconds, now, failed=failed))
