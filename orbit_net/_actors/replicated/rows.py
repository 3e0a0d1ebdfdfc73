"""The rows that actors have in the group's table. The names are stored, and have the format of their texts."""

from __future__ import annotations

from typing import Final

RECORD: Final = "actor/1/"
"""With an ID of the state stores: that record as they have it, without receipts. A deleted actor has no row."""
LANE: Final = "actor-lane/1/"
"""With a caller's lane: the fields of a ``LaneRow``."""
CODE: Final = "actor-code/1/"
"""With a voter: for each class that it has last started with, the fields of a ``Code``."""
DUE: Final = "actor-due/1/"
"""With the time of an actor's first reminder, and its ID: the last time from which one of them was scheduled, or 0."""
CLOCK: Final = "actor-clock/1"
"""The latest of those times, to within ten seconds. If it is in the future, a clock has gone back."""

_DIGITS: Final = 19


def due_row(due: int, actor: str) -> str:
    """Return the row that sorts an actor by the time of its first reminder."""
    return f"{DUE}{due:0{_DIGITS}}/{actor}"


def read_due_row(row: str) -> tuple[int, str]:
    """Invert :func:`due_row`."""
    due, _, actor = row.removeprefix(DUE).partition("/")
    return int(due), actor
