"""Detects that the wall clock was set back, even across a restart, and finds the reminders that this change delays.

Suppose that a node's clock is a year ahead when it schedules a periodic reminder. After the clock is corrected, that
reminder is *stranded*: it is not due for a year. The store's index of reminders shows nothing unusual, since a reminder
may rightly be due in a year.

To detect this case, the nodes keep a *mark* in the record ``#clock``. When a node schedules a periodic reminder, or the
retry of a failed reminder, it advances the mark to the current time on its clock. So if a node finds the mark more than
10 s in the future, the clock has gone back. The node then reads the records of all actors with pending reminders once,
to find the stranded reminders.

Nodes poll the store for due reminders every second, and use their wall clocks for that. So if a node's clock jumps
ahead, reminders fire early. When the clock is set back:

- Periodic reminders, and retries of failed ones, resume within about 20 s, even if the node was restarted.
- A one-off reminder that was set while the clock was ahead keeps its due time, and so fires late.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final

from orbit_net._actors.classes.encoding.conversion import Mismatch
from orbit_net._actors.classes.records.document import expecting_document, parse_record
from orbit_net._actors.classes.records.reminders import read_reminders
from orbit_net._actors.state.store import Conflict, Due, Record, Write

if TYPE_CHECKING:
    from orbit_net._actors.state.store import StateStore

MARK: Final = "#clock"
"""The ID of the record. No actor's ID starts with ``#``."""
BEYOND: Final = 1 << 62
"""The record's ``due`` is the time plus this, so it is the last entry of the index and is never due."""
_DATA: Final = b'{"format":1}'


def mark_record(time: int) -> Record:
    """Return the record that marks a time, for a new store."""
    return Record(MARK, 0, 0, _DATA, BEYOND + time)


async def read_mark(store: StateStore) -> int:
    """Return the marked time in milliseconds since the epoch, or 0."""
    entries = await store.due(BEYOND + (BEYOND >> 1), after=Due(BEYOND, ""), limit=1)
    return entries[0].due - BEYOND if entries else 0


async def write_mark(store: StateStore, now: int, *, replacing: int) -> None:
    """Set the marked time, unless another node has changed it since it was read as ``replacing``."""
    record = await store.load(MARK)
    version, due = (0, None) if record is None else (record.version, record.due)
    if (due or BEYOND) - BEYOND == replacing:
        with suppress(Conflict):
            await store.commit([Write(MARK, version, 0, _DATA, BEYOND + now, due)])


async def is_stranded(store: StateStore, actor: str, now: int) -> bool:
    """Return whether an actor has a reminder that was scheduled by a clock which has since gone back."""
    record = await store.load(actor)
    try:
        with expecting_document():
            reminders = {} if record is None else read_reminders(parse_record(record.data))
    except Mismatch:  # reported when the actor is activated
        return False
    return any(one.corrected(now) is not one for one in reminders.values())
