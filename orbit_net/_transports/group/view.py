"""One member's view of the group's table: ranges of rows in order, their texts at one instant, and their changes."""

from __future__ import annotations

from itertools import islice
from typing import TYPE_CHECKING, Any, Final

import anyio

from orbit_net._base.aio.slices import Breaks, for_each
from orbit_net._base.sorted_keys import SortedKeys, end_of
from orbit_net._transports.raft.key_value.subscribers import Subscribers

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from weakref import WeakSet

    from orbit_net._transports.raft.key_value.subscribers import Subscriber
    from orbit_net._transports.raft.node import RaftNode

_STEP: Final = 250
"""Rows that are examined in one piece."""


class _Index:
    """The sorted rows of one family, which lack the ``unsorted`` ones."""

    def __init__(self, table: Mapping[str, str]) -> None:
        self.rows: SortedKeys[str] = SortedKeys("")
        self.unsorted = iter(list(table))

    def set(self, row: str, *, is_stored: bool) -> None:
        if is_stored is not (row in self.rows):
            (self.rows.add if is_stored else self.rows.remove)(row)


class _Change:
    """A subscriber that waits for one change."""

    def __init__(self) -> None:
        self.happened = anyio.Event()

    def touch(self, keys: Mapping[str, None]) -> None:
        self.happened.set()

    def invalidate(self) -> None:
        self.happened.set()


class TableView:
    """The view of ``node``. A *family* is the start of a row up to its first slash, and is sorted at its first use."""

    is_settled: Final = True
    changes_in_place = False

    def __init__(self, node: RaftNode) -> None:
        self.node = node
        self.copy: Callable[[Any], Any] = lambda text: text
        self._indexes: dict[str, _Index] = {}
        self._subscribers: Subscribers | None = None
        self._instants: list[tuple[Mapping[str, str], str, dict[str, str | None]]] = []
        """For each range that is being read: its table and prefix, and the texts that later entries have replaced."""
        node.system.write_listeners.append(self._note)

    @property
    def table(self) -> Mapping[str, str]:
        """The member's replica."""
        return self.node.system.table

    def _note(self, writes: Mapping[str, str | None] | None) -> None:
        if writes is None:
            self._indexes = {}
            if self._subscribers is not None:
                self._subscribers.invalidate()
            return
        table = self.table
        for row, text in writes.items():
            if (text is None) is (row in table) and (index := self._indexes.get(_family(row))) is not None:
                index.set(row, is_stored=text is not None)
        for its_table, prefix, replaced in self._instants:
            for row in writes:
                if its_table is table and row.startswith(prefix):
                    replaced.setdefault(row, table.get(row))
        if self._subscribers is not None:
            self._subscribers.publish(writes)

    async def between(self, start: str, end: str | None, limit: int | None = None) -> list[str]:
        """Return the sorted rows of a range within the family of ``start``, as they are when it returns."""
        return (await self.family_of(start)).between(start, end, limit)

    async def family_of(self, start: str) -> SortedKeys[str]:
        """Return the rows of the family of ``start``. They are valid until the caller's next await."""
        family, breaks = _family(start), Breaks()
        while True:
            if family not in self._indexes:
                self._indexes[family] = _Index(self.table)
            index = self._indexes[family]
            rows = list(islice(index.unsorted, _STEP))
            if not rows:
                return index.rows
            for row in rows:
                if row.startswith(family):
                    index.set(row, is_stored=row in self.table)
            if breaks.is_due():
                await breaks.take()

    async def keys(self, prefix: str) -> list[str]:
        """Return the sorted rows that start with ``prefix``."""
        return await self.between(prefix, end_of(prefix))

    async def at_one_instant(self, rows: list[str], prefix: str) -> list[str]:
        """Return the texts that existing rows with ``prefix`` have now, although entries are applied meanwhile."""
        table, texts = self.table, list[Any]()
        replaced: dict[str, str | None] = {}

        def read(start: int) -> None:
            texts.extend([replaced.get(row) or table[row] for row in rows[start : start + _STEP]])

        instant = table, prefix, replaced
        self._instants.append(instant)
        try:
            await for_each(range(0, len(rows), _STEP), read)
        finally:
            self._instants = [each for each in self._instants if each is not instant]
        return texts

    async def wait_for_change(self, row: str, text: str | None, timeout: float) -> None:
        """Wait until a row may differ from ``text``, for at most ``timeout`` seconds."""
        change = _Change()
        subscribed = self.subscribe(change, row, is_prefix=False)
        try:
            if self.table.get(row) == text:
                with anyio.move_on_after(timeout):
                    await change.happened.wait()
        finally:
            subscribed.discard(change)

    # --- for a watch -----------------------------------------------------------------------------

    async def wait_settled(self) -> None:
        """Return immediately, since an entry or a snapshot changes the table in one step."""

    def value(self, key: str) -> str | None:
        """Return the text of a row."""
        return self.table.get(key)

    def subscribe(self, subscriber: Subscriber, key: str, *, is_prefix: bool) -> WeakSet[Subscriber]:
        """Add a subscriber, and return its group, which it must keep."""
        if self._subscribers is None:
            self._subscribers = Subscribers()
            self.node.turn_listeners[TableView] = self._end_if_stopped
        return self._subscribers.add(subscriber, key, is_prefix=is_prefix)

    def _end_if_stopped(self) -> None:
        if self.node.started().stopped:
            self._note(None)


def _family(row: str) -> str:
    return row[: row.find("/") + 1]
