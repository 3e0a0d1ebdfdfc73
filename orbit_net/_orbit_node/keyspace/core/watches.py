"""The registry of etcd watches, indexed by key and range."""

from __future__ import annotations

from bisect import bisect_left
from typing import TYPE_CHECKING, TypeVar

from orbit_net._operations.etcd.key_range import bounds
from orbit_net._orbit_node.keyspace.core.changes import keys_of
from orbit_net._orbit_node.keyspace.core.mvcc import STEP
from orbit_net.proto.etcdserverpb import WatchCreateRequestFilterType
from orbit_net.proto.mvccpb import Event, EventEventType, KeyValue

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence

    from orbit_net._orbit_node.keyspace.core.mvcc import MvccStore
    from orbit_net.proto.etcdserverpb import WatchCreateRequest


Place = TypeVar("Place")


class Watch:
    """One watch and its position in the history. It buffers no events: they are read when they can be sent.

    ``next`` is the first revision not yet delivered. ``wake`` is called when it becomes ``behind``.
    """

    __slots__ = ("behind", "next", "number", "request", "span", "wake", "wanted")

    def __init__(self, number: int, request: WatchCreateRequest, next_: int, wake: Callable[[Watch], None]) -> None:
        self.number = number
        self.request = request
        self.next = next_
        self.behind = False
        self.wake = wake
        self.span = bounds(request.key or b"\0", request.range_end)
        puts = WatchCreateRequestFilterType.NOPUT not in request.filters
        self.wanted = puts, WatchCreateRequestFilterType.NODELETE not in request.filters

    def notice(self, revision: int) -> None:
        """Record that ``revision`` changed a key in this watch's range."""
        if revision >= self.next:
            self.look_from(revision)

    def look_from(self, revision: int) -> None:
        """Mark the watch as behind. It has no undelivered events before ``revision``."""
        if not self.behind:
            self.next = max(self.next, revision)
            self.behind = True
            self.wake(self)

    def changes(self, versions: MvccStore, revision: int) -> Sequence[KeyValue]:
        """Return the changes of a revision that may concern this watch."""
        changes = versions.changes.get(revision, ())
        if len(changes) > STEP and not self.request.range_end and revision > versions.compacted:
            key = self.span[0]
            found = [pair for pair in versions.keys.get(key, ()) if pair.mod_revision == revision]
            return [pair if pair.version else KeyValue(key=key, mod_revision=revision) for pair in found]
        return changes

    def events(self, versions: MvccStore, changes: Iterable[KeyValue]) -> Iterator[Event]:
        """Yield the events for the ``changes`` that match this watch's range and filters."""
        start, end = self.span
        for pair in changes:
            if start <= pair.key and (end is None or pair.key < end) and self.wanted[not pair.version]:
                kind = EventEventType.PUT if pair.version else EventEventType.DELETE
                before = versions.get_at(pair.key, pair.mod_revision - 1) if self.request.prev_kv else None
                yield Event(type=kind, kv=pair, prev_kv=before)


class Watches:
    """All watches of a node. The cost of a change is proportional to the number of distinct watched ranges."""

    def __init__(self) -> None:
        self._keys: dict[bytes, dict[Watch, None]] = {}
        self._ranges: dict[tuple[bytes, bytes | None], dict[Watch, None]] = {}

    def add(self, watch: Watch) -> None:
        """Register a watch."""
        if watch.request.range_end:
            self._ranges.setdefault(watch.span, {})[watch] = None
        else:
            self._keys.setdefault(watch.span[0], {})[watch] = None

    def remove(self, watch: Watch) -> None:
        """Unregister a watch."""
        if watch.request.range_end:
            _remove(self._ranges, watch.span, watch)
        else:
            _remove(self._keys, watch.span[0], watch)

    def on_change(self, revision: int, keys: Sequence[KeyValue]) -> None:
        """Wake the watches that a revision affects."""
        ordered = sorted(keys_of(keys))
        for key in ordered:
            for watch in self._keys.get(key, ()):
                watch.notice(revision)
        for (start, end), watches in self._ranges.items():
            first = bisect_left(ordered, start)
            if first < len(ordered) and (end is None or ordered[first] < end):
                for watch in watches:
                    watch.notice(revision)

    def on_restore(self, revision: int) -> None:
        """Wake all watches after a snapshot has replaced the state at ``revision``."""
        for watches in (*self._keys.values(), *self._ranges.values()):
            for watch in watches:
                watch.look_from(revision + 1)

    def __len__(self) -> int:
        return sum(map(len, self._keys.values())) + sum(map(len, self._ranges.values()))

    def __repr__(self) -> str:
        return f"<Watches, {len(self)} of {len(self._keys)} keys and {len(self._ranges)} ranges>"


def _remove(places: dict[Place, dict[Watch, None]], place: Place, watch: Watch) -> None:
    watches = places[place]
    del watches[watch]
    if not watches:
        del places[place]
