"""Finds the reminders that keep failing, without the classes of their actors.

A reminder is *failing* from its second failure on. One failure would not do: a Raft group stores a healthy reminder
with one while its method waits.
"""

from __future__ import annotations

import re
from collections import Counter
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit_net._actors.state.ids import actor_of
from orbit_net._base.strict_json import read_json

if TYPE_CHECKING:
    from orbit_net._actors.state.store import Due, Record, StateStore

_FAILURES: Final = 2
_MAY_FAIL: Final = re.compile(r'"failures": ?(?:[2-9]|1[0-9])')
"""Matches each record with such a reminder, and spares nearly all others the parser."""
_HORIZON: Final = 360_000
"""Milliseconds within which a failed reminder is due again: its longest backoff, and a minute for other clocks."""
_PAGE: Final = 256


class FailingReminder(NamedTuple):
    """A failing reminder. ``error`` is the reason of its last failure, or empty if that is not recorded."""

    name: str
    failures: int
    error: str


def failing_reminders(text: str) -> tuple[FailingReminder, ...]:
    """Return the failing reminders in the text of a record. A damaged record has none that is attempted."""
    if not _MAY_FAIL.search(text) or '"reminders"' not in text:
        return ()
    try:
        return tuple(
            FailingReminder(name, one["failures"], str(one.get("error") or ""))
            for name, one in read_json(text).get("reminders", {}).items()
            if one["failures"] >= _FAILURES
        )
    except (ValueError, TypeError, KeyError, AttributeError):
        return ()


def failing_in(record: Record) -> tuple[FailingReminder, ...]:
    """Return the failing reminders of a record."""
    return () if record.due is None else failing_reminders(record.data.decode(errors="replace"))


async def count_failing(store: StateStore, now: int) -> Counter[str]:
    """Count a store's failing reminders by actor type. Raises :class:`StorageError`.

    It reads one record at a time, and only those with a reminder that is due soon after ``now``, in Unix milliseconds.
    """
    counts = Counter[str]()
    counted = set[str]()  # another failure moves an actor further down the index
    after: Due | None = None
    while page := await store.due(now + _HORIZON, after=after, limit=_PAGE):
        for entry in page:
            reference = actor_of(entry.actor)
            if reference is None or entry.actor in counted:
                continue
            record = await store.load(entry.actor)
            if record is not None and (failing := failing_in(record)):
                counts[reference.addressable_type] += len(failing)
                counted.add(entry.actor)
        after = page[-1]
    return counts
