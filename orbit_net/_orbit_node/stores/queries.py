"""Runs queries on a state store. Each reads its whole prefix from a snapshot, and so needs no index."""

from __future__ import annotations

from contextlib import aclosing
from typing import TYPE_CHECKING, Final, Protocol, runtime_checkable
from weakref import WeakKeyDictionary

import anyio

from orbit_net._actors.client.pages import HeldPages
from orbit_net._actors.state.ids import actor_of, id_of
from orbit_net._actors.state.listing import is_tombstone, just_before
from orbit_net._actors.state.store import MAX_ID, SCHEMAS
from orbit_net._base.aio.slices import Breaks
from orbit_net._base.strict_json import read_json, write_unicode_json
from orbit_net.errors import ConfigurationError, Overloaded, StorageError
from orbit_net.model import AddressableReference, NoKey, StringKey

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Callable, Sequence

    from orbit_net._actors.classes.records.queries import Filter, Query
    from orbit_net._actors.client.pages import Row
    from orbit_net._actors.state.store import Record, StateStore

_SNAPSHOTS: Final = 2
"""Snapshots that are read at a time. Each takes a connection of its own, and holds back the database's cleanup."""
_HELD_TEXT: Final = 1 << 30
"""Characters in the open scans, beyond which a further one is refused."""
_SHOWN: Final = ("format", "schema", "state", "tags")
"""The fields of a record that a reader gets. The others have the results of calls, and the arguments of reminders."""
_UNREADABLE: Final = "{}"
"""Stands for a record that is no JSON object. The reader then raises an error that names the actor."""


@runtime_checkable
class SnapshotStore(Protocol):
    """A state store that has instants."""

    def scan_snapshot(self, after: str) -> AsyncGenerator[Sequence[Record]]:
        """Yield the records whose IDs are greater than ``after`` as they are at one instant, in order and in pages."""


class _Result(HeldPages):
    def _shown(self, rows: list[str], texts: list[str]) -> list[Row]:
        return list(zip(rows, map(_state_only, texts), strict=True))


def _state_only(text: str) -> str:
    try:
        record = read_json(text)
        shown = {name: record[name] for name in _SHOWN if name in record}
    except (ValueError, TypeError):
        return _UNREADABLE
    if shown.get("state") is None:  # the empty section distinguishes it from a participant whose state is null
        shown["reminders"] = {}
    return write_unicode_json(shown)


def _text_of(record: Record) -> str:
    try:
        return record.data.decode()
    except UnicodeDecodeError:
        return _UNREADABLE


class StoreStates:
    """The ``StateSource`` of a node with ``store``. ``is_hosted`` returns whether any node has a type."""

    def __init__(self, store: StateStore, is_hosted: Callable[[str], bool]) -> None:
        self.store = store
        self._is_hosted = is_hosted
        self._snapshots = anyio.Semaphore(_SNAPSHOTS)
        self._held: WeakKeyDictionary[HeldPages, int] = WeakKeyDictionary()

    async def scan(self, query: Query) -> HeldPages:
        """Open a scan. It holds its result in memory, so that a slow reader keeps no snapshot open."""
        result = _Result(*(await self._filter(query, counts=False)).result())
        if not query.only:
            if sum(size for each, size in self._held.items() if each.rows) > _HELD_TEXT:
                raise Overloaded("the node has too many open scans: try again when their readers have finished")
            self._held[result] = sum(map(len, result.texts))
        return result

    async def count(self, query: Query) -> int:
        """Return the size of a result."""
        return (await self._filter(query, counts=True)).count

    async def _filter(self, query: Query, *, counts: bool) -> Filter:
        alone = id_of(AddressableReference(query.name, NoKey()))
        start = id_of(AddressableReference(query.name, StringKey(query.prefix)))
        found = query.new_filter(counts=counts)

        def add(record: Record) -> None:
            actor = record.actor
            is_selected = actor.startswith(start) or (actor == alone and not query.prefix)
            if is_selected and not is_tombstone(record) and actor_of(actor) is not None:
                found.add(actor, _text_of(record))

        if max(len(start), len(query.only)) > MAX_ID:  # no actor has such an ID, and a store may reject it
            pass
        elif not query.only:
            await self._read(start if query.prefix else alone, start, add)
        elif (record := await self.store.load(query.only)) is not None:
            add(record)
        if not (found.count or self._is_hosted(query.name) or await self.store.load(SCHEMAS + alone)):
            raise ConfigurationError(
                f"the cluster has no actor class {query.name!r:.200}: check its spelling, and that a node has started "
                "with it"
            )
        return found

    async def _read(self, first: str, start: str, add: Callable[[Record], None]) -> None:
        """Pass the records of one instant to ``add``, from the ID ``first`` to the last that begins with ``start``."""
        if not isinstance(self.store, SnapshotStore):
            raise ConfigurationError(f"cannot scan {type(self.store).__name__}, which has no snapshots: use keys()")
        after = just_before(first)
        async with self._snapshots, aclosing(self.store.scan_snapshot(after)) as pages:
            breaks = Breaks()
            async for page in pages:
                if page[-1].actor == after:
                    raise StorageError(f"the state store has a record whose ID is not UTF-8, near {after!r}: delete it")
                for record in page:
                    if record.actor > start and not record.actor.startswith(start):
                        return
                    add(record)
                    if breaks.is_due():
                        await breaks.take()
                after = page[-1].actor
