"""Counts the stored actors of a Raft group, their bytes and their failing reminders, by type.

The counts are sums. So the rows of one instant can be added in slices, while each later entry adds its difference.
"""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final
from urllib.parse import unquote

from orbit_net._actors.replicated.rows import RECORD
from orbit_net._actors.state.failing import failing_reminders
from orbit_net._actors.state.store import is_actor
from orbit_net._base.aio.slices import Breaks
from orbit_net._operations.checks import StoredCounts

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from orbit_net._transports.group.state import SystemState

_STEP: Final = 250
"""Rows that are counted in one piece."""


@dataclass(slots=True)
class _Sums:
    actors: int = 0
    size: int = 0
    failing_reminders: int = 0


class Census:
    """Counts the actors in one member's replica. It does nothing before its first use."""

    def __init__(self, system: SystemState) -> None:
        self._system = system
        self._tally: _Tally | None = None
        system.write_listeners.append(self._note)

    def _note(self, writes: Mapping[str, str | None] | None) -> None:
        if writes is None:  # a snapshot replaces the table
            self._tally = None
        elif self._tally is not None:
            self._tally.apply(writes, self._system.table)

    async def counts(self, types: Iterable[str]) -> StoredCounts:
        """Return the figures of ``types``, and of any other type that has actors. The first use reads all rows."""
        breaks = Breaks()
        while True:
            if self._tally is None:
                self._tally = _Tally(self._system.table)
            if not self._tally.count_more(_STEP):
                return self._tally.counts(types)
            if breaks.is_due():
                await breaks.take()


class _Tally:
    """The counts of ``table``, which are complete once :meth:`count_more` has returned False."""

    def __init__(self, table: dict[str, str]) -> None:
        self._uncounted = table.copy()  # the only step that grows with the table, as in a Raft snapshot
        self._sums: defaultdict[str, _Sums] = defaultdict(_Sums)
        """By the percent-encoded type."""

    def count_more(self, limit: int) -> bool:
        """Add up to ``limit`` of the rows that the table had at first, and return whether there may be more."""
        for _ in range(limit):
            if not self._uncounted:
                self._uncounted.clear()  # releases its hash table
                return False
            row, text = self._uncounted.popitem()
            if row.startswith(RECORD):
                self._add(row, text, 1)
        return True

    def apply(self, writes: Mapping[str, str | None], table: Mapping[str, str]) -> None:
        """Add the difference that an entry is about to make to the table."""
        for row, text in writes.items():
            if not row.startswith(RECORD):
                continue
            if (before := table.get(row)) is not None:
                self._add(row, before, -1)
            if text is not None:
                self._add(row, text, 1)

    def _add(self, row: str, text: str, sign: int) -> None:
        sums = self._sums[row.removeprefix(RECORD).partition("/")[0]]
        size = len(text) if text.isascii() else len(text.encode(errors="surrogatepass"))
        sums.actors += sign
        sums.size += sign * size
        sums.failing_reminders += sign * len(failing_reminders(text))

    def counts(self, types: Iterable[str]) -> StoredCounts:
        """Return the figures of ``types``, and of any other type that has actors."""
        found = {name: _Sums() for name in types}
        found |= {unquote(name): sums for name, sums in self._sums.items() if sums.actors and is_actor(name)}
        return StoredCounts(
            actors={name: sums.actors for name, sums in found.items()},
            sizes={name: sums.size for name, sums in found.items()},
            failing_reminders={name: sums.failing_reminders for name, sums in found.items()},
        )
