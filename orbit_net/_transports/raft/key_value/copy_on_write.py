"""A sharded copy-on-write dict, for snapshots that do not block writes."""

from __future__ import annotations

from collections.abc import Iterator, MutableMapping
from typing import Any, Final, Generic, TypeVar

from orbit_net._base.public import set_module
from orbit_net._transports.raft.key_value.key_order import KeyOrder

K = TypeVar("K")
V = TypeVar("V")

_PARTS: Final = 4_096
"""With a million keys, a shard is copied in microseconds and serialised in about a millisecond."""


@set_module("orbit_net.raft")
class CopyOnWriteDict(MutableMapping[K, V], Generic[K, V]):
    """A sharded dict that takes a consistent snapshot in constant time (:meth:`freeze`).

    The first write to a shard after :meth:`freeze` copies that shard.

    Iteration has an arbitrary order that is the same on all replicas, if the keys are strings, bytes, dates or enums,
    or tuples and frozen dataclasses of those and numbers. Sort other keys before a state machine iterates over them.
    The first iteration builds an index of all keys, which later writes maintain.
    """

    __slots__ = ("_frozen", "_key_order", "_parts")

    def __init__(self) -> None:
        self._parts: list[dict[K, V]] = [{} for _ in range(_PARTS)]
        self._frozen = bytearray(_PARTS)
        self._key_order: KeyOrder[K] | None = None

    def freeze(self) -> list[dict[K, V]]:
        """Return the current contents as shards that later writes do not affect. Do not modify them.

        Each process divides the keys among the shards differently.
        """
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
        if self._key_order is not None and key not in self._parts[place]:
            self._key_order.add(key)
        self._parts[place][key] = value

    def __delitem__(self, key: K) -> None:
        place = hash(key) % _PARTS
        if self._frozen[place]:
            self._thaw(place)
        del self._parts[place][key]
        if self._key_order is not None:
            self._key_order.discard(key)

    def __iter__(self) -> Iterator[K]:
        order = self._key_order
        if order is None:
            order = self._key_order = KeyOrder()  # before it is filled, in case another thread is writing
        if not order.is_complete:
            for part in filter(None, self._parts):
                order.add_all(list(part))
            order.is_complete = True
        for key in order:
            if key in self._parts[hash(key) % _PARTS]:  # it may be deleted since, or by a thread while it was indexed
                yield key

    def __len__(self) -> int:
        return sum(map(len, self._parts))

    def __getstate__(self) -> Any:
        """Leave out the index of the keys, which is rebuilt on demand."""
        state: Any = super().__getstate__()
        if isinstance(state, tuple) and isinstance(state[-1], dict):  # a mixin may return anything
            state[-1].pop("_key_order", None)
        return state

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
