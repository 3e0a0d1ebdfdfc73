"""The pages in which a scan or a watch delivers its records, and the interface of their sources."""

from __future__ import annotations

from bisect import bisect_left
from itertools import accumulate
from operator import add
from typing import TYPE_CHECKING, Final, Protocol, TypeAlias

import anyio.lowlevel

if TYPE_CHECKING:
    from orbit_net._actors.classes.records.queries import Query

Row: TypeAlias = tuple[str, str | None]
"""An actor's ID, and its record, or None after its deletion."""
Page: TypeAlias = tuple[list[Row], bool]
"""Rows, and whether all that existed at the start have been read by now."""

PAGE_ROWS: Final = 256
PAGE_TEXT: Final = 256 * 1_024
"""Characters after which a page ends. With one more record, it fits the default limit of a message."""


class Pages(Protocol):
    """An open scan or watch. Dropping it closes it."""

    async def next_page(self) -> Page:
        """Return the next page. A cancellation loses none."""


class StateSource(Protocol):
    """Runs queries, each on the states of one instant."""

    async def scan(self, query: Query) -> Pages:
        """Return the pages of the result."""

    async def count(self, query: Query) -> int:
        """Return the size of the result."""


class HeldPages:
    """The pages of a result in memory: ``rows``, which had ``texts`` at one instant."""

    def __init__(self, rows: list[str], texts: list[str]) -> None:
        self.rows = rows
        self.texts = texts
        self._next = 0

    async def _pause(self) -> None:
        await anyio.lowlevel.checkpoint()

    def _shown(self, rows: list[str], texts: list[str]) -> list[Row]:
        """Return the IDs and the records that the reader gets."""
        return list(zip(rows, texts, strict=True))

    async def next_page(self) -> Page:
        """Return the next rows, and whether they are the last."""
        await self._pause()
        end = self._next + PAGE_ROWS
        rows = self.rows[self._next : end]
        texts = self.texts[self._next : end]
        sizes = list(accumulate(map(add, map(len, rows), map(len, texts))))
        count = min(bisect_left(sizes, PAGE_TEXT) + 1, len(rows))
        page = self._shown(rows[:count], texts[:count])
        self._next += count
        if self._next == len(self.rows):  # a reader need not close its scan, so release the rows now
            self.rows = []
            self.texts = []
            self._next = 0
        return page, not self.rows
