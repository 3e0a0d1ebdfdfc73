"""A sharded copy-on-write dict, for snapshots that do not block writes."""

from __future__ import annotations

from collections.abc import Iterator, MutableMapping
from typing import Any, Final, Generic, TypeVar

from orbit_net._base.public import set_module

K = TypeVar("K")
V = TypeVar("V")

_PARTS: Final = 4_096
"""With a million keys, a shard is copied in microseconds and serialised in about a millisecond."""


@set_module("orbit_net.raft")
class CopyOnWriteDict(MutableMapping[K, V], Generic[K, V]):
    """An unordered, sharded dict that takes a consistent snapshot in constant time (:meth:`freeze`).

    The first write to a shard after :meth:`freeze` copies that shard.
    """

    __slots__ = ("_frozen", "_parts")

    def __init__(self) -> None:
        self._parts: list[dict[K, V]] = [{} for _ in range(_PARTS)]
        self._frozen = bytearray(_PARTS)

    def freeze(self) -> list[dict[K, V]]:
        """Return the current contents as shards that later writes do not affect. Do not modify them."""
        self._frozen = bytearray(b"\1" * _PARTS)
        return self._parts.copy()

    def _thaw(self, place: int) -> None:
        self._parts[place] = self._parts[place].copy()
        self._frozen[place] = 0

    def __getitem__(self, key: K) -> V:
        return self._parts[hash(key) % _PARTS][key]

    def __setitem__(self, key: K, value: V) -> None:
        place = hash(key) % _PARTS
        if self._frozen[place]:
            self._thaw(place)
        self._parts[place][key] = value

    def __delitem__(self, key: K) -> None:
        place = hash(key) % _PARTS
        if self._frozen[place]:
            self._thaw(place)
        del self._parts[place][key]

    def __iter__(self) -> Iterator[K]:
        for part in self._parts:
            yield from part

    def __len__(self) -> int:
        return sum(map(len, self._parts))

    def __setstate__(self, state: Any) -> None:
        """Shard an unpickled dict again, because the hash of a string differs from one process to the next."""
        attributes, slots = state if isinstance(state, tuple) else (state, None)
        for name, value in {**(attributes or {}), **(slots or {})}.items():
            object.__setattr__(self, name, value)
        pickled = getattr(self, "_parts", ())  # a subclass may have left them out
        CopyOnWriteDict.__init__(self)
        for part in pickled:
            for key, value in part.items():
                self._parts[hash(key) % _PARTS][key] = value

    def __repr__(self) -> str:
        return f"<CopyOnWriteDict, {len(self)} keys>"
