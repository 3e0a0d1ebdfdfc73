"""The batches in which ``load()`` and ``orbit-net state import`` send actors to a node, and their outcome. No I/O."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Collection, Sequence

BATCH_TEXT: Final = 128 * 1_024
"""Characters after which a batch ends. A Raft leader evaluates and replicates so many between two heartbeats."""
BATCH_ROWS: Final = 1_000
"""Rows after which a batch ends, so that a slow store writes it well within the timeout of a call."""
MAX_ROW: Final = 3 * 1_024 * 1_024
"""Bytes of a row, which has escapes and tags that its record lacks. With a batch, it fits the limit of a message."""


class Row(NamedTuple):
    """An actor's ID, and a JSON object in the form of ``state show --json``."""

    actor: str
    json: str


class Batch(NamedTuple):
    """Rows, and the rules for storing them.

    Attributes:
        rows: The actors, of any types.
        replace: Overwrite the actors that exist.
        check_only: Validate the rows, and write nothing.
        dropped_fields: The unknown fields that are discarded, as ``Type.field``.
        ignore_reminders: Read each row as if it had no field ``reminders``.
    """

    rows: Sequence[Row]
    replace: bool = False
    check_only: bool = False
    dropped_fields: Collection[str] = ()
    ignore_reminders: bool = False


class BadRow(NamedTuple):
    """The first row of a batch that was rejected. If the node ``lacks_class``, another one may accept it."""

    position: int
    reason: str
    lacks_class: bool = False


@dataclass(slots=True)
class Loaded:
    """The outcome for the rows before the ``bad`` one, or for all.

    Attributes:
        written: The number of actors that were written.
        differing: The IDs of those that were skipped, although they are stored with other content.
        bad: The row at which the node has stopped, or None.
    """

    written: int = 0
    differing: list[str] = field(default_factory=list)
    bad: BadRow | None = None


class Batcher:
    """Collects rows until they fill a batch."""

    def __init__(self) -> None:
        self.rows: list[Row] = []
        self._size = 0

    def add(self, row: Row) -> bool:
        """Add a row, and return whether the batch is full."""
        self.rows.append(row)
        self._size += len(row.actor) + len(row.json)
        return self._size >= BATCH_TEXT or len(self.rows) >= BATCH_ROWS

    def take(self) -> list[Row]:
        """Return the rows, and start the next batch."""
        rows = self.rows
        self.rows = []
        self._size = 0
        return rows


def is_too_large(json: str) -> bool:
    """Return whether a row's JSON exceeds :data:`MAX_ROW`."""
    return len(json) > MAX_ROW // 4 and len(json.encode()) > MAX_ROW
