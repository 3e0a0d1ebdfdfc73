"""Scans, watches and lists the states in one member's replica: those of actor classes, and of participants."""

from __future__ import annotations

from bisect import bisect_left
from itertools import accumulate
from operator import add
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol
from weakref import WeakSet

import anyio

from orbit_net._actors.actor_type import name_of
from orbit_net._actors.client.states import StateIterator
from orbit_net._actors.replicated.census import Census
from orbit_net._actors.replicated.rows import RECORD
from orbit_net._actors.replicated.store import REMINDERS, TIMEOUT, TableStore
from orbit_net._actors.state.ids import id_of
from orbit_net._actors.state.listing import MAX_PAGE, KeyIterator, list_actors
from orbit_net._actors.state.store import SCHEMAS
from orbit_net._base.strict_json import read_own_json, write_unicode_json
from orbit_net._transports.group.view import TableView
from orbit_net._transports.raft.key_value.view import Pace
from orbit_net._transports.raft.key_value.watch import Watch
from orbit_net.errors import ConfigurationError, Overloaded, StorageError
from orbit_net.model import AddressableReference, NoKey, StringKey

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Sequence

    from orbit_net._actors.client.states import Page, Row
    from orbit_net._actors.replicated.participants import ParticipantRows
    from orbit_net._actors.state.listing import Listed
    from orbit_net._transports.group.client import SystemClient
    from orbit_net._transports.raft.node import RaftNode
    from orbit_net._transports.transactions.replicated.actors import ReplicatedActors

_PAGE_ROWS: Final = 256
_PAGE_TEXT: Final = 256 * 1_024
"""Characters after which a page ends. With one more record, it fits the default limit of a message."""
_COPIES: Final = 8
_SPARE_ROWS: Final = 1_000_000
"""The open scans of a member hold at most so many copies of the table's rows, and so many rows more."""


class Rows(Protocol):
    """The form of a type's rows."""

    def prefix_of(self, actor_type: str, prefix: str) -> str:
        """Return the start of the rows whose keys start with ``prefix``."""

    def id_in(self, row: str) -> str:
        """Return the ID of a row's actor."""

    def record_text(self, text: str) -> str:
        """Return a row's record, without reminders."""


class _ClassRows:
    def prefix_of(self, actor_type: str, prefix: str) -> str:
        return RECORD + id_of(AddressableReference(actor_type, StringKey(prefix)))

    def id_in(self, row: str) -> str:
        return row.removeprefix(RECORD)

    def record_text(self, text: str) -> str:
        if REMINDERS not in text:
            return text
        record = read_own_json(text)
        record.pop("reminders", None)
        if record.get("state") is None:  # the empty section distinguishes it from a participant whose state is null
            record["reminders"] = {}
        return write_unicode_json(record)


class _Selection(NamedTuple):
    """The rows of a type, which begin with ``start``. ``alone`` is the row of its actor without a key, if selected."""

    form: Rows
    start: str
    alone: str = ""


class Scan:
    """The pages of ``rows``, which had ``texts`` at one instant."""

    def __init__(self, form: Rows, rows: list[str], texts: list[str]) -> None:
        self._form = form
        self.rows = rows
        self._texts = texts
        self._next = 0

    async def next_page(self) -> Page:
        """Return the next rows, and whether they are the last."""
        await Pace().pause()
        end = self._next + _PAGE_ROWS
        rows = self.rows[self._next : end]
        texts = self._texts[self._next : end]
        sizes = list(accumulate(map(add, map(len, rows), map(len, texts))))
        count = min(bisect_left(sizes, _PAGE_TEXT) + 1, len(rows))
        ids = map(self._form.id_in, rows[:count])
        page: list[Row] = list(zip(ids, map(self._form.record_text, texts[:count]), strict=True))
        self._next += count
        if self._next == len(self.rows):  # a reader need not close its scan, so release the rows now
            self.rows = []
            self._texts = []
            self._next = 0
        return page, not self.rows


class Changes:
    """The pages of the rows that ``watch`` yields and that are ``selected``."""

    def __init__(self, form: Rows, watch: Watch, selected: Callable[[str], bool]) -> None:
        self._form = form
        self._watch = watch
        self._selected = selected
        self._page: list[Row] = []  # kept through a cancellation
        self._is_current = False

    async def next_page(self) -> Page:
        """Wait for changes. Return them, and whether each row that existed at the start has been returned by now."""
        pace = Pace()
        size = 0
        await pace.pause()
        while len(self._page) < _PAGE_ROWS and size < _PAGE_TEXT:
            change = await self._watch.next_change(pace, waits=self._is_current and not self._page)
            if change is None:
                self._is_current = True
                break
            row, text = change
            if self._selected(row):
                self._page.append((self._form.id_in(row), text and self._form.record_text(text)))
                size += len(row) + len(text or "")
        page = self._page
        self._page = []
        return page, self._is_current


class GroupStates:
    """The states of ``node``, a member of ``group``. The coroutines raise :class:`StorageError` without a leader.

    ``classes`` are the names of the node's actor classes. ``replicated`` has its replicated participants, if any.
    """

    def __init__(
        self,
        node: RaftNode,
        group: SystemClient,
        classes: Collection[str],
        replicated: ReplicatedActors | None,
    ) -> None:
        self._classes = classes
        self.group = group
        self.view = TableView(node)
        self.store = TableStore(group, self.view)
        self.census = Census(node.system)
        self._replicated = replicated
        self._scans: WeakSet[Scan] = WeakSet()

    def participants(self, actor_type: str) -> ParticipantRows | None:
        """Return the rows of the replicated participants, if ``actor_type`` is one of theirs."""
        actors = self._replicated
        if actors is None or actor_type not in actors.types:
            return None
        from orbit_net._actors.replicated.participants import ParticipantRows  # noqa: PLC0415 - only if used

        return ParticipantRows(actors, self.view, self.store)

    async def page(
        self, actor_type: str, prefix: str, after: str, limit: int = MAX_PAGE
    ) -> tuple[Sequence[Listed], str]:
        """Return a page of actors, and the next ``after``."""
        if (participants := self.participants(actor_type)) is not None:
            return await participants.list(actor_type, prefix, after, limit)
        return await list_actors(self.store, actor_type, prefix, after, limit)

    async def _selection(self, actor_type: str, prefix: str) -> _Selection:
        """Catch up, and return the rows whose keys start with ``prefix``."""
        if (participants := self.participants(actor_type)) is not None:
            await participants.catch_up(actor_type)
            return _Selection(participants, participants.prefix_of(actor_type, prefix))
        alone = id_of(AddressableReference(actor_type, NoKey()))
        if await self.store.load(SCHEMAS + alone) is None:
            await self._wait_for_class(actor_type, RECORD + SCHEMAS + alone)
        form = _ClassRows()
        start = form.prefix_of(actor_type, prefix)
        if prefix:
            return _Selection(form, start)
        return _Selection(form, start, RECORD + alone)

    async def _wait_for_class(self, actor_type: str, schema_row: str) -> None:
        """Wait until this node has recorded a class that is new to the group. Raises if it has no such class."""
        if actor_type not in self._classes:
            raise ConfigurationError(
                f"the Raft group has neither an actor class nor a replicated participant {actor_type!r:.200}: check "
                "its spelling, and that a node has started with it"
            )
        await self.view.wait_for_change(schema_row, None, TIMEOUT)
        await self.store.catch_up()
        if schema_row not in self.view.table:
            raise StorageError(f"the Raft group has not recorded the actor class {actor_type} yet")

    async def scan(self, actor_type: str, prefix: str) -> Scan:
        """Open a scan. Raises :class:`Overloaded` beside too many others."""
        form, start, alone = await self._selection(actor_type, prefix)
        rows = await self.view.keys(start)
        if alone in self.view.table:
            rows.insert(0, alone)
        if sum(len(each.rows) for each in self._scans) + len(rows) > _COPIES * len(self.view.table) + _SPARE_ROWS:
            raise Overloaded("the node has too many open scans: try again when their readers have finished")
        texts = list[str]()
        scan = Scan(form, rows, texts)
        self._scans.add(scan)  # before the wait, so that concurrent scans count it
        texts += await self.view.at_one_instant(rows, alone or start)
        return scan

    async def watch(self, actor_type: str, prefix: str) -> Changes:
        """Open a watch."""
        form, start, alone = await self._selection(actor_type, prefix)
        watch = Watch(self.view, alone or start, is_prefix=True, confirms=False)
        return Changes(form, watch, lambda row: row == alone or row.startswith(start))

    # --- for the node's own program --------------------------------------------------------------

    def key_iterator(self, actor_type: type | str, prefix: str) -> KeyIterator:
        """Return the result of ``keys()``."""
        name = actor_type if isinstance(actor_type, str) else name_of(actor_type)
        return KeyIterator(self._list_ids, name, prefix)

    async def _list_ids(self, actor_type: str, prefix: str, after: str) -> tuple[list[str], str]:
        found, after = await self.page(actor_type, prefix, after)
        return [each.actor for each in found], after

    def scan_iterator(self, actor_type: type | str, prefix: str) -> StateIterator:
        """Return the result of ``scan()``."""
        return StateIterator(self.scan, actor_type, prefix)

    def watch_iterator(self, actor_type: type | str, prefix: str) -> StateIterator:
        """Return the result of ``watch()``."""
        return StateIterator(self.watch, actor_type, prefix, self._resumes)

    async def _resumes(self, error: Exception) -> bool:
        """Return whether a watch lacks a leader to start, and then pause. Raises if the node has stopped."""
        self.view.node.running()
        if not isinstance(error, StorageError):
            return False
        await anyio.sleep(self.view.node.config.tick)
        return True
