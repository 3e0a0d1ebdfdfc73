"""An index of an actor class, which a member derives from its replica and keeps only in memory."""

from __future__ import annotations

from operator import itemgetter
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._actors.replicated.rows import RECORD
from orbit_net._actors.state.ids import id_of
from orbit_net._base.aio.slices import Breaks
from orbit_net._base.aio.tasks import Signal
from orbit_net._base.sorted_keys import SortedKeys
from orbit_net.errors import DecodeError
from orbit_net.model import AddressableReference, NoKey

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit_net._actors.classes.records.fields import FieldReader
    from orbit_net._actors.classes.records.queries import Entry, Query
    from orbit_net._transports.group.view import TableView

_GAP: Final = 0.05
"""Seconds between two passes in the background, so that a busy actor is read once for many writes."""


class Index:
    """The sorted entries of the type ``name``. Each ends with its row in place of the ID, and so shares that string.

    A write only marks its row. The entries are those of the table whenever no row is marked or unread.
    """

    def __init__(self, view: TableView, name: str, reader: FieldReader) -> None:
        self.name = name
        self.reader = reader
        self._view = view
        self._alone = RECORD + id_of(AddressableReference(name, NoKey()))
        self._start = self._alone + "/"
        self._lock = anyio.Lock(fast_acquire=True)
        self._changed = Signal()
        self._clear()
        view.node.system.write_listeners.append(self._note)

    def _clear(self) -> None:
        self._entries: SortedKeys[Entry] = SortedKeys(())
        self._by_row: dict[str, Entry] = {}
        self._zones = self.reader.new_zones()
        self._unreadable: dict[str, str] = {}
        """The error of each row that the class cannot read."""
        self._marked: dict[str, None] = {}
        self._unread: list[str] | None = None
        """The rows that the first pass has yet to read; None before it has listed them."""

    def _note(self, writes: Mapping[str, str | None] | None) -> None:
        if writes is None:  # a snapshot replaces the table
            self._clear()
            self._changed.set()
        elif self._unread is not None:
            for row in writes:
                if row.startswith(self._start) or row == self._alone:
                    self._marked[row] = None
            if self._marked:
                self._changed.set()

    async def run(self) -> None:
        """Follow the table, so that a query finds little left to do."""
        while True:
            await self.catch_up()
            await self._changed.wait()
            await anyio.sleep(_GAP)

    def _is_behind(self) -> bool:
        return self._unread is None or bool(self._unread or self._marked)

    async def catch_up(self) -> None:
        """Return in a step in which the entries are those of the table."""
        if not self._is_behind():
            return
        async with self._lock:  # one slice for each turn of the event loop, however many queries wait
            breaks = Breaks()
            while self._is_behind():
                if self._unread is None:
                    rows = await self._view.keys(self._start)
                    self._unread = [self._alone, *rows]
                elif self._unread:
                    self._update(self._unread.pop())
                else:
                    row, _ = self._marked.popitem()
                    self._update(row)
                if breaks.is_due():
                    await breaks.take()
            self._marked = {}  # an emptied dict keeps its memory

    def _update(self, row: str) -> None:
        old = self._by_row.get(row)
        if old is not None:
            row = old[-1]  # the table's own string, where a mark has a copy
        new = self._entry_of(row)
        if new == old:
            return
        if old is not None:
            self._entries.remove(old)
            self._count_zone(old, -1)
        if new is None:
            del self._by_row[row]
        else:
            self._entries.add(new)
            self._by_row[row] = new
            self._count_zone(new, 1)

    def _count_zone(self, entry: Entry, count: int) -> None:
        if self._zones is not None:
            self._zones.add(entry[-2], count)

    def _entry_of(self, row: str) -> Entry | None:
        self._unreadable.pop(row, None)
        text = self._view.table.get(row)
        if text is None:
            return None
        try:
            return (*self.reader.ranks(row.removeprefix(RECORD), text), row)
        except DecodeError as error:
            self._unreadable[row] = str(error)
            return None

    def rows(self, query: Query) -> list[str]:
        """Return the rows of a result, in the step in which :meth:`catch_up` returns. Raises :class:`DecodeError`."""
        self._check(query)
        low, high = query.span(self.reader.names, RECORD)
        return list(map(itemgetter(-1), self._entries.between(low, high, query.limit, reverse=query.reverse)))

    def count(self, query: Query) -> int:
        """Return the number of :meth:`rows`."""
        self._check(query)
        return query.limited(self._entries.count(*query.span(self.reader.names, RECORD)))

    def _check(self, query: Query) -> None:
        if self._unreadable:  # the first, as without an index
            raise DecodeError(self._unreadable[min(self._unreadable)])
        query.check_zones(self._zones)
