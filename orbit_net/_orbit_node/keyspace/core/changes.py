"""Stores compactly the watch events of an etcd revision that deletes many keys."""

from __future__ import annotations

from collections.abc import Sequence
from typing import overload

from orbit_net.proto.mvccpb import KeyValue


class CompactChanges(Sequence[KeyValue]):
    """The changes of ``revision``. A deletion is stored in ``items`` as its key, and becomes a tombstone when read.

    A million tombstone objects would trigger full garbage collections, each longer than an election timeout.
    """

    __slots__ = ("_revision", "items")

    def __init__(self, items: list[KeyValue | bytes], revision: int) -> None:
        self.items = items
        self._revision = revision

    @overload
    def __getitem__(self, index: int) -> KeyValue: ...
    @overload
    def __getitem__(self, index: slice) -> CompactChanges: ...
    def __getitem__(self, index: int | slice) -> KeyValue | CompactChanges:
        if isinstance(index, slice):
            return CompactChanges(self.items[index], self._revision)
        item = self.items[index]
        return KeyValue(key=item, mod_revision=self._revision) if isinstance(item, bytes) else item

    def __len__(self) -> int:
        return len(self.items)


def keys_of(changes: Sequence[KeyValue]) -> list[bytes]:
    """Return the keys of changes, without making tombstones."""
    return [item if isinstance(item, bytes) else item.key for item in _items(changes)]


def size_of(changes: Sequence[KeyValue]) -> int:
    """Return the bytes of the keys and values of changes, without making tombstones."""
    return sum(len(item) if isinstance(item, bytes) else len(item.key) + len(item.value) for item in _items(changes))


def _items(changes: Sequence[KeyValue]) -> Sequence[KeyValue | bytes]:
    return changes.items if isinstance(changes, CompactChanges) else changes
