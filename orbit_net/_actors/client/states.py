"""The iterator of ``scan()`` and ``watch()``, on a node and on a client."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Any, Protocol, Self, TypeAlias

import anyio.lowlevel

from orbit_net._actors.actor_type import is_typed, name_of
from orbit_net._actors.state.listing import plain_key
from orbit_net._base.aio.slices import Breaks
from orbit_net._base.validation import invalid_argument

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit_net._actors.state.listing import PlainKey

Row: TypeAlias = tuple[str, str | None]
"""An actor's ID, and its record, or None after its deletion."""
Page: TypeAlias = tuple[list[Row], bool]
"""Rows, and whether all that existed at the start have been read by now."""


class Pages(Protocol):
    """An open scan or watch. Dropping it closes it."""

    async def next_page(self) -> Page:
        """Return the next page. A cancellation loses none."""


class StateIterator:
    """An async iterator over keys and states. It is no generator, so that leaving it early needs no cleanup.

    ``open_pages`` takes the name of a type and a prefix. A watch that raises an error for which ``resumes`` returns
    True opens them again, and yields what has changed meanwhile.
    """

    def __init__(
        self,
        open_pages: Callable[[str, str], Awaitable[Pages]],
        actor_type: type | str,
        prefix: object,
        resumes: Callable[[Exception], Awaitable[bool]] | None = None,
    ) -> None:
        if not (is_typed(actor_type) if isinstance(actor_type, type) else type(actor_type) is str and actor_type):
            raise invalid_argument("actor_type", actor_type, "a subclass of Actor, or the name of a type")
        if not isinstance(prefix, str):
            raise invalid_argument("prefix", prefix, "a string")
        from orbit_net._actors.classes.records.states import state_reader  # noqa: PLC0415 - only if used

        self._read = state_reader(actor_type)
        self._open = open_pages
        self._selection = actor_type if isinstance(actor_type, str) else name_of(actor_type), str.__str__(prefix)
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
                self._pages = self._pages or await self._open(*self._selection)
                rows, is_current = await self._pages.next_page()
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
        self._unconfirmed.difference_update(actor for actor, _ in rows)
        if is_current and self._unconfirmed:
            rows, self._unconfirmed = [*rows, *((actor, None) for actor in sorted(self._unconfirmed))], set()
        for actor, text in rows:
            last = self._known.pop(actor, None)
            if text is not None:
                self._known[actor] = hash(text)
            if self._known.get(actor) != last:
                self._rows.append((actor, text))

    async def aclose(self) -> None:
        """End the iteration now."""
        self._pages, self._is_over = None, True
        self._rows.clear()
        await anyio.lowlevel.checkpoint()
