"""The iterator of ``scan()`` and ``watch()``, on a node and on a client."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Any, Self

import anyio.lowlevel

from orbit_net._actors.state.listing import plain_key
from orbit_net._base.aio.slices import Breaks
from orbit_net._base.validation import instance

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit_net._actors.classes.records.queries import Query
    from orbit_net._actors.client.pages import Pages, Row
    from orbit_net._actors.state.listing import PlainKey


class StateIterator:
    """An async iterator over keys and states. It is no generator, so that leaving it early needs no cleanup.

    A watch that raises an error for which ``resumes`` returns True opens its pages again, and yields what has changed
    meanwhile. Without ``initial``, it only records the states that it finds at its start.
    """

    def __init__(
        self,
        open_pages: Callable[[Query], Awaitable[Pages]],
        query: Query,
        resumes: Callable[[Exception], Awaitable[bool]] | None = None,
        *,
        initial: bool = True,
    ) -> None:
        instance("initial", initial, bool, optional=False)
        self._read = query.read
        self._open = open_pages
        self._query = query
        self._hides_new = not initial
        self._resumes = resumes
        self._pages: Pages | None = None
        self._rows: deque[Row] = deque()
        self._breaks: Breaks | None = None
        self._is_over = False
        self._failure: Exception | None = None
        self._known: dict[str, int] = {}
        """For a watch, the hash of the last record of each actor."""
        self._unconfirmed: set[str] = set()
        """The known actors that the current pages have not shown yet."""

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> tuple[PlainKey, Any]:
        if self._breaks is None:
            self._breaks = Breaks()
        if self._rows and self._breaks.is_due():
            await self._breaks.take()
        if not (self._rows or await self.fill()):
            raise StopAsyncIteration
        return self.take()

    @property
    def has_rows(self) -> bool:
        """Whether :meth:`take` has something."""
        return bool(self._rows)

    def take(self) -> tuple[PlainKey, Any]:
        """Return the next key and state. Raises :class:`DecodeError` for one that the class cannot read."""
        actor, text = self._rows.popleft()
        return plain_key(actor), None if text is None else self._read(actor, text)

    async def fill(self) -> bool:
        """Wait until there is a row, and return False at the end."""
        while not (self._rows or self._is_over):
            if self._failure is not None:  # a new scan would be of another instant
                raise self._failure
            try:
                self._pages = self._pages or await self._open(self._query)
                rows, is_current = await self._pages.next_page()
                self._query.check_order(actor for actor, _ in rows)
            except Exception as error:
                self._pages, self._unconfirmed = None, set(self._known)
                if self._resumes is None:
                    self._failure = error
                elif not await self._resumes(error):
                    raise
                continue
            if self._resumes is not None:
                self._add_changes(rows, is_current=is_current)
            else:
                self._rows.extend(rows)
                self._is_over = is_current
        return bool(self._rows)

    def _add_changes(self, rows: list[Row], *, is_current: bool) -> None:
        if self._query.only:
            rows = [(actor, text) for actor, text in rows if actor == self._query.only]
        self._unconfirmed.difference_update(actor for actor, _ in rows)
        if is_current and self._unconfirmed:
            rows, self._unconfirmed = [*rows, *((actor, None) for actor in sorted(self._unconfirmed))], set()
        for actor, text in rows:
            last = self._known.pop(actor, None)
            if text is not None:
                self._known[actor] = hash(text)
            is_hidden = self._hides_new and last is None
            if self._known.get(actor) != last and not is_hidden:
                self._rows.append((actor, text))
        if is_current:
            self._hides_new = False

    async def aclose(self) -> None:
        """End the iteration now."""
        self._pages, self._is_over = None, True
        self._rows.clear()
        await anyio.lowlevel.checkpoint()
