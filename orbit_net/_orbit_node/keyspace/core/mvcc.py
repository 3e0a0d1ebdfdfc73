"""The multi-version (MVCC) storage of the etcd-compatible key-value store."""

from __future__ import annotations

import heapq
from bisect import bisect_right
from operator import attrgetter
from typing import TYPE_CHECKING, Final, cast

from grpclib.exceptions import GRPCError

from orbit_net._base.sorted_keys import SortedKeys
from orbit_net._operations.etcd.errors import COMPACTED, FUTURE_REVISION
from orbit_net._orbit_node.keyspace.core.changes import CompactChanges, keys_of
from orbit_net._transports.raft.key_value.copy_on_write import ShardedDict
from orbit_net.proto.mvccpb import KeyValue

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence


STEP: Final = 1_000
"""Keys that are processed between two yields to the event loop."""
_SWEPT: Final = 100
"""Revisions that one :meth:`MvccStore.sweep` frees: more than a command adds, but few enough to be quick."""
_revision_of: Final = attrgetter("mod_revision")


class MvccStore:
    """All versions of all keys since the last compaction. As in etcd, each command that writes creates a revision.

    A version is an immutable :class:`~orbit_net.proto.mvccpb.KeyValue`; a tombstone has ``version`` 0. A command's
    writes are readable immediately and become a revision at :meth:`commit`. Versions before ``compacted`` are
    unreadable, and are freed incrementally.
    """

    def __init__(self) -> None:
        self.revision = 1
        self.compacted = -1
        self.size = 0
        """Bytes of the keys and values of all versions."""
        self.changes: dict[int, Sequence[KeyValue]] = {}
        """What each revision since ``compacted`` has changed, in order."""
        self.open: list[KeyValue | bytes] = []
        """The uncommitted changes of the current command."""
        self.busy = False
        """Whether a command is in progress: its changes are incomplete, or observers have not seen all of them."""
        self.keys: ShardedDict[bytes, list[KeyValue]] = ShardedDict()
        """The versions of each key, the oldest first. The keys of a large deletion share a tombstone without a key."""
        self._live = SortedKeys(b"")
        self._dead = SortedKeys(b"")
        """Deleted keys that still exist at a readable revision."""
        self._sizes: dict[int, int] = {}  # bytes of the keys and values in ``changes``
        self._open_size = 0
        self._tombstone: KeyValue | None = None  # of the open revision, if it is a large deletion
        self._oldest = 2  # the oldest revision in ``changes``

    # --- reading ---------------------------------------------------------------------------------

    def get(self, key: bytes) -> KeyValue | None:
        """Return the current version of a key, or None."""
        versions = self.keys.get(key)
        return versions[-1] if versions and versions[-1].version else None

    def get_at(self, key: bytes, revision: int) -> KeyValue | None:
        """Return a key's version at ``revision``, or None if it did not exist or that is compacted."""
        if revision < self.compacted:
            return None
        versions = self.keys.get(key, ())
        index = bisect_right(versions, revision, key=_revision_of)
        return versions[index - 1] if index and versions[index - 1].version else None

    def check(self, revision: int) -> None:
        """Raise :class:`GRPCError` for a compacted or future revision."""
        if revision > self.revision:
            raise GRPCError(*FUTURE_REVISION)
        if revision < self.compacted:
            raise GRPCError(*COMPACTED)

    def count(self, start: bytes, end: bytes | None, revision: int | None = None) -> int:
        """Return how many keys a range has; for ``end`` see :class:`SortedKeys`."""
        if revision is None:
            return self._live.count(start, end)
        return sum(1 for _ in self._range_at(start, end, revision))

    def count_with_deleted(self, start: bytes, end: bytes | None) -> int:
        """Return how many keys of a range a read at an earlier revision has to visit."""
        return self._live.count(start, end) + self._dead.count(start, end)

    def range(
        self, start: bytes, end: bytes | None, revision: int | None = None, limit: int | None = None
    ) -> list[KeyValue]:
        """Return up to ``limit`` keys of a range in order, at ``revision`` or at the current state."""
        if revision is None:
            keys = self.keys
            return [keys[key][-1] for key in self._live.between(start, end, limit)]
        found = list(self._range_at(start, end, revision))
        return found if limit is None else found[:limit]

    def _range_at(self, start: bytes, end: bytes | None, revision: int) -> Iterator[KeyValue]:
        for key in heapq.merge(self._live.between(start, end), self._dead.between(start, end)):
            pair = self.get_at(key, revision)
            if pair is not None:
                yield pair

    # --- writing ---------------------------------------------------------------------------------

    def record(self, pair: KeyValue) -> None:
        """Add a new latest version of a key."""
        key = pair.key
        versions = self.keys.get(key)
        if versions is None:
            self.keys[key] = [pair]
            self._live.add(key)
        else:
            # Append in place: a snapshot that shares this list ignores versions after its own revision.
            there = bool(versions[-1].version)
            versions.append(pair)
            if there != bool(pair.version):
                old, new = (self._live, self._dead) if there else (self._dead, self._live)
                old.remove(key)
                new.add(key)
        size = len(key) + len(pair.value)
        self.size += size
        self._open_size += size
        self.open.append(pair)

    def delete(self, keys: list[bytes]) -> None:
        """Delete existing keys."""
        if len(self.open) + len(keys) < STEP:
            for key in keys:
                self.record(KeyValue(key=key, mod_revision=self.revision + 1))
            return
        if self._tombstone is None:
            self._tombstone = KeyValue(mod_revision=self.revision + 1)
        for key in keys:
            self.keys[key].append(self._tombstone)
            self._live.remove(key)
            self._dead.add(key)
        size = sum(map(len, keys))
        self.size += size
        self._open_size += size
        self.open += keys

    def commit(self) -> Sequence[KeyValue]:
        """Create a revision from the uncommitted changes, if there are any, and return them."""
        changed = cast("Sequence[KeyValue]", self.open)
        if self._tombstone is not None:
            changed = CompactChanges(self.open, self.revision + 1)
        self.open, self._tombstone = [], None
        if changed:
            self.revision += 1
            self.changes[self.revision] = changed
            self._sizes[self.revision], self._open_size = self._open_size, 0
        return changed

    # --- compaction ------------------------------------------------------------------------------

    def compact(self, revision: int) -> None:
        """Make revisions before ``revision`` unreadable. Raises :class:`GRPCError` if it is compacted or future."""
        if revision <= self.compacted:
            raise GRPCError(*COMPACTED)
        if revision > self.revision:
            raise GRPCError(*FUTURE_REVISION)
        self.compacted = revision

    def recent(self, limit: int, size: int) -> tuple[int, int]:
        """Return the start of the latest ``limit`` revisions that fit in ``size`` bytes, and their size."""
        revision, total = self.revision, 0
        while revision > max(self.compacted, self.revision - limit, 1):
            more = self._sizes[revision]
            if total + more > size:
                break
            revision, total = revision - 1, total + more
        return revision, total

    def sweep(self, limit: int = _SWEPT) -> Iterator[int]:
        """Free the compacted versions of up to ``limit`` revisions. Yields the number of keys of each step."""
        for revision in range(self._oldest, min(self.compacted, self._oldest + limit)):
            self._oldest += 1
            self._sizes.pop(revision, None)
            changes = self.changes.pop(revision, ())
            for start in range(0, len(changes), STEP):
                keys = keys_of(changes[start : start + STEP])
                for key in keys:
                    self._trim(key)
                yield len(keys)

    def _trim(self, key: bytes) -> None:
        versions = self.keys.get(key)
        if versions is None:
            return
        # Keep only the last version up to ``compacted``, and drop that too if it is a tombstone.
        first, last = 0, len(versions) - 1
        while first < last and versions[first + 1].mod_revision <= self.compacted:
            first += 1
        if not versions[first].version and versions[first].mod_revision < self.compacted:
            first += 1
        if not first:
            return
        self.size -= sum(len(key) + len(pair.value) for pair in versions[:first])
        # Copy the list, because a snapshot may share it.
        if first <= last:
            self.keys[key] = versions[first:]
        else:
            del self.keys[key]
            self._dead.remove(key)

    # --- restoring -------------------------------------------------------------------------------

    def begin_at(self, revision: int, compacted: int) -> None:
        """Start restoring a snapshot that has these revisions."""
        self.revision, self.compacted = revision, compacted
        self._oldest = max(2, compacted)

    def load(self, pair: KeyValue) -> None:
        """Restore a key's version at the compaction revision."""
        self.record(pair)
        self.open.clear()
        self._open_size = 0

    def replay(self, pair: KeyValue) -> None:
        """Restore one change of the history, in order. Changes at the compaction revision are already loaded."""
        if pair.mod_revision > self.compacted:
            self.load(pair)
        revision = pair.mod_revision
        cast("list[KeyValue]", self.changes.setdefault(revision, [])).append(pair)
        self._sizes[revision] = self._sizes.get(revision, 0) + len(pair.key) + len(pair.value)

    def __repr__(self) -> str:
        return f"<MvccStore at {self.revision}, readable from {max(self.compacted, 1)}>"
