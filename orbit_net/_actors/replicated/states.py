"""Queries, watches and lists the states in one member's replica: those of actor classes, and of participants."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple, Protocol
from weakref import WeakSet

import anyio

from orbit_net._actors.actor_type import name_of
from orbit_net._actors.client.pages import PAGE_ROWS, PAGE_TEXT, HeldPages
from orbit_net._actors.client.reads import StateReads, watch_query
from orbit_net._actors.client.states import StateIterator
from orbit_net._actors.replicated.census import Census
from orbit_net._actors.replicated.indexes import Index
from orbit_net._actors.replicated.rows import RECORD
from orbit_net._actors.replicated.store import REMINDERS, TIMEOUT, TableStore
from orbit_net._actors.state.ids import id_of
from orbit_net._actors.state.listing import MAX_PAGE, KeyIterator, list_actors
from orbit_net._actors.state.store import SCHEMAS
from orbit_net._base.aio.slices import Breaks
from orbit_net._base.sorted_keys import end_of
from orbit_net._base.strict_json import read_own_json, write_unicode_json
from orbit_net._transports.group.view import TableView
from orbit_net._transports.raft.key_value.view import Pace
from orbit_net._transports.raft.key_value.watch import Watch
from orbit_net.errors import ConfigurationError, Overloaded, StorageError
from orbit_net.model import AddressableReference, NoKey, StringKey

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence
    from uuid import UUID

    from orbit_net._actors.classes.actor_class import ActorClass
    from orbit_net._actors.classes.records.queries import Filter, Query
    from orbit_net._actors.client.pages import Page, Row
    from orbit_net._actors.replicated.participants import ParticipantRows
    from orbit_net._actors.state.listing import Listed
    from orbit_net._transports.group.client import SystemClient
    from orbit_net._transports.raft.node import RaftNode
    from orbit_net._transports.transactions.replicated.actors import ReplicatedActors
    from orbit_net.model import Key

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


class Scan(HeldPages):
    """The pages of ``rows``, which had ``texts`` at one instant."""

    def __init__(self, form: Rows, rows: list[str], texts: list[str]) -> None:
        super().__init__(rows, texts)
        self._form = form

    async def _pause(self) -> None:
        await Pace().pause()

    def _shown(self, rows: list[str], texts: list[str]) -> list[Row]:
        return list(zip(map(self._form.id_in, rows), map(self._form.record_text, texts), strict=True))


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
        while len(self._page) < PAGE_ROWS and size < PAGE_TEXT:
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


class _OwnReads(StateReads):
    def __init__(self, states: GroupStates) -> None:
        self._states = states

    def _state_source(self) -> GroupStates:
        return self._states


class GroupStates:
    """The states of ``node``, a member of ``group``. The coroutines raise :class:`StorageError` without a leader.

    ``classes`` are the node's actor classes, by name. ``replicated`` has its replicated participants, if any.
    """

    def __init__(
        self,
        node: RaftNode,
        group: SystemClient,
        classes: Mapping[str, ActorClass],
        replicated: ReplicatedActors | None,
    ) -> None:
        self._classes = classes
        self.group = group
        self.view = TableView(node)
        self.store = TableStore(group, self.view)
        self.census = Census(node.system)
        self._replicated = replicated
        self._scans: WeakSet[HeldPages] = WeakSet()
        self.indexes = [Index(self.view, name, reader) for name, each in classes.items() for reader in each.indexes]
        self._filtering = anyio.Lock(fast_acquire=True)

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

    async def scan(self, query: Query) -> HeldPages:
        """Open a scan. Raises :class:`Overloaded` beside too many others."""
        self._check_participant(query)
        selection = await self._selection(query.name, query.prefix)
        form, start, alone = selection
        if (index := self._index_for(query)) is not None:
            await index.catch_up()
            rows = index.rows(query)
        elif self._is_by_key(query):
            rows = await self._rows_by_key(selection, query)
        else:
            found = await self._filter(selection, query, counts=False)
            result = Scan(form, *found.result()) if isinstance(form, _ClassRows) else HeldPages(*found.result())
            return self._hold(result)
        texts = list[str]()
        scan = self._hold(Scan(form, rows, texts))  # before the wait, so that concurrent scans count it
        texts += await self.view.at_one_instant(rows, alone or start)
        return scan

    async def count(self, query: Query) -> int:
        """Return the size of a result."""
        selection = await self._selection(query.name, query.prefix)
        if (index := self._index_for(query)) is not None:
            await index.catch_up()
            return index.count(query)
        if query.is_plain:
            _, start, alone = selection
            family = await self.view.family_of(start)
            return family.count(start, end_of(start)) + (alone in self.view.table)
        return (await self._filter(selection, query, counts=True)).count

    def _check_participant(self, query: Query) -> None:
        """Refuse what would miss a participant's rows, which have only string keys, and do not sort as their IDs."""
        if self.participants(query.name) is None:
            return
        if "/#" in query.only:
            raise ConfigurationError(f"{query.name} is a participant, so pass its key as a string")
        if query.after or query.reverse or query.limit is not None:
            raise ConfigurationError(f"{query.name} is a participant, whose scan takes no after, limit or reverse")

    def _hold(self, scan: HeldPages) -> HeldPages:
        held = sum(len(each.rows) for each in self._scans)
        if held + len(scan.rows) > _COPIES * len(self.view.table) + _SPARE_ROWS:
            raise Overloaded("the node has too many open scans: try again when their readers have finished")
        self._scans.add(scan)
        return scan

    def _index_for(self, query: Query) -> Index | None:
        return next(
            (each for each in self.indexes if each.name == query.name and query.is_served_by(each.reader)), None
        )

    def _is_by_key(self, query: Query) -> bool:
        """Return whether a result is a range of the table. The row of a participant is not named by its ID."""
        return query.is_plain or not (query.fields or self.participants(query.name))

    async def _rows_by_key(self, selection: _Selection, query: Query) -> list[str]:
        _, start, alone = selection
        if query.only:
            row = RECORD + query.only
            is_selected = row == alone or row.startswith(start)
            return [row] if is_selected and row in self.view.table else []
        family = await self.view.family_of(start)
        end = end_of(start)
        assert end is not None
        if query.after and query.reverse:
            end = min(end, RECORD + query.after)
        elif query.after:
            start = max(start, f"{RECORD}{query.after}\0")
        rows = family.between(start, end, query.limit, reverse=query.reverse)
        if alone in self.view.table and query.has_id(alone.removeprefix(RECORD)):
            rows.insert(len(rows) if query.reverse else 0, alone)
        del rows[query.limited(len(rows)) :]
        return rows

    async def _filter(self, selection: _Selection, query: Query, *, counts: bool) -> Filter:
        """Read all rows of a selection. One filter runs at a time, since each takes a slice between two calls."""
        form, start, alone = selection
        found = query.new_filter(counts=counts)
        async with self._filtering:
            rows = await self.view.keys(start)
            if alone in self.view.table:
                rows.insert(0, alone)
            texts = await self.view.at_one_instant(rows, alone or start)
            # The text of a class is a record already, and only the few in the result need lose their reminders.
            records = texts if isinstance(form, _ClassRows) else map(form.record_text, texts)
            breaks = Breaks()
            for actor, record in zip(map(form.id_in, rows), records, strict=True):
                found.add(actor, record)
                if breaks.is_due():
                    await breaks.take()
        return found

    async def watch(self, query: Query) -> Changes:
        """Open a watch of all actors with the query's prefix."""
        self._check_participant(query)
        form, start, alone = await self._selection(query.name, query.prefix)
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

    def reads(self) -> StateReads:
        """Return ``get()``, ``scan()`` and ``count()``."""
        return _OwnReads(self)

    def watch_iterator(
        self, actor_type: type | str, prefix: str, key: Key | str | int | UUID | None, *, initial: bool
    ) -> StateIterator:
        """Return the result of ``watch()``."""
        return StateIterator(self.watch, watch_query(actor_type, prefix, key), self._resumes, initial=initial)

    async def _resumes(self, error: Exception) -> bool:
        """Return whether a watch lacks a leader to start, and then pause. Raises if the node has stopped."""
        self.view.node.running()
        if not isinstance(error, StorageError):
            return False
        await anyio.sleep(self.view.node.config.tick)
        return True
