"""Decides how an actor's turn ends: what is saved, and what the caller receives. No I/O.

The decision depends on what the actor's method did. :mod:`.runner` does the I/O around it: it reads the record and the
clock, calls the method, and executes the :class:`Ending` that is decided here.
"""

from __future__ import annotations

from dataclasses import replace
from enum import Enum, auto
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit_net._actors.classes.records.document import Document
from orbit_net._actors.quarantine import backoff_after
from orbit_net._transports.streams.reply_to import BLOCKED, CONFLICT, SETTLED
from orbit_net.model import InvocationValue

if TYPE_CHECKING:
    from orbit_net._actors.classes.header import Header
    from orbit_net._actors.classes.records.fingerprint import Fingerprint
    from orbit_net._actors.classes.records.receipts import Receipt
    from orbit_net._actors.classes.records.reminders import Reminder
    from orbit_net.model import InvocationFailure, InvocationResult


class Action(Enum):
    """The ways in which a turn ends."""

    RESPOND = auto()
    """Save nothing, and discard the turn's timers."""
    COMMIT = auto()
    """Save the document, if any, with the writes of the turn's transaction; then start the turn's timers."""
    JOIN = auto()
    """Keep the document under a lock, and return its write to the caller's transaction."""
    SETTLE = auto()
    """Discard the turn, but save the document, so that no earlier attempt of the call is saved later."""


COMMIT: Final = Action.COMMIT


class Ending(NamedTuple):
    """The end of a turn. ``result`` is the response, unless saving ``document`` fails."""

    action: Action
    result: InvocationResult
    document: Document | None = None


def replay(
    before: Document, header: Header, fingerprint: Fingerprint | None, now: int, evicted: Receipt | None = None
) -> Ending | None:
    """Return the end of a call that must not run (again), or None. ``evicted`` is its key's receipt in the overflow."""
    result = before.receipts.earlier_outcome(header, fingerprint, now, evicted)
    if result is None:
        return None
    if not isinstance(result, InvocationValue):
        return Ending(Action.RESPOND, result)
    return Ending(Action.JOIN if header.transaction else Action.COMMIT, result)


def after_success(
    before: Document,
    after: Document,
    header: Header,
    fingerprint: Fingerprint | None,
    result: InvocationValue,
    now: int,
) -> Ending:
    """Return the end of a turn whose method has returned.

    A repeated call is recorded even if it changed nothing: that prevents its first attempt from being saved later.
    """
    action = Action.JOIN if header.transaction else COMMIT
    if not (has_changed(before, after) or header.repeated or (header.key and not header.derived)):
        return Ending(action, result)
    receipts = after.receipts.with_success(header, fingerprint, result.value, now)
    return Ending(action, result, Document(after.state, after.reminders, receipts))


def after_failure(before: Document, header: Header, failure: InvocationFailure, now: int, *, trusted: bool) -> Ending:
    """Return the end of a turn that has failed. Without ``trusted``, an earlier save may still be on its way."""
    if header.transaction or failure.platform == CONFLICT:
        return Ending(Action.RESPOND, failure)
    if header.slot and header.repeated:
        document = before._replace(receipts=before.receipts.with_failure(header, failure, now))
        return Ending(Action.SETTLE, replace(failure, platform=SETTLED), document)
    return Ending(Action.SETTLE, failure, before) if header.key and not trusted else Ending(Action.RESPOND, failure)


def has_changed(before: Document, after: Document) -> bool:
    """Return whether a method has changed the state or the reminders."""
    if after is before:
        return False
    if after.state != before.state or after.reminders != before.reminders:
        return True
    # The state may have been deleted, and then given the same value again.
    return after.state is not None and after.receipts.deleted != before.receipts.deleted


def after_blocking(before: Document, name: str, fired: Reminder, blocked: float, now: int) -> Document | None:
    """Return the document that postpones a reminder which has cost a lease, or None if it has since been replaced."""
    reminder = before.reminders.get(name)
    if reminder is None or (reminder.method, reminder.due) != (fired.method, fired.due):
        return None
    seconds = max(reminder.backoff(), backoff_after(blocked, reminder.failures if reminder.error == BLOCKED else 0))
    return before.with_reminder(name, reminder._replace(error=BLOCKED).postponed(seconds, now, failed=True))
