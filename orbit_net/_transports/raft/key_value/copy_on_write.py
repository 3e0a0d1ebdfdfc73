"""A sharded copy-on-write dict, for snapshots that do not block writes."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, MutableMapping
from copy import deepcopy
from threading import RLock
from typing import Any, Final, Generic, NoReturn, TypeVar, cast
from weakref import ref

from orbit_net._base.public import set_module
from orbit_net._transports.raft.key_value.key_order import KeyOrder

K = TypeVar("K")
V = TypeVar("V")

_PARTS: Final = 4_096
"""With a million keys, a shard is copied in microseconds and serialised in about a millisecond."""
_IMMUTABLE: Final = frozenset((str, bytes, int, float, bool, type(None)))
_LOCAL: Final = ("_key_order", "_touched", "_view_lock", "_view_parts")
"""The attributes that a pickle or a copy leaves out."""


class _Shard(dict[K, V]):
    """A dict with weak references, which show whether a frozen view still has it."""

    __slots__ = ("__weakref__",)

    def __reduce__(self) -> tuple[Any, ...]:
        return dict, (), None, None, iter(self.items())


class _Uncopied:
    """Replaces a value in a view if it cannot be copied, so that the snapshot fails and not the command."""

    __slots__ = ("_reason",)

    def __init__(self, value: object, error: Exception) -> None:
        self._reason = f"copy.deepcopy() of a {type(value).__name__} raised {type(error).__name__}"

    def _fail(self, *_: object) -> NoReturn:
        raise TypeError(f"a frozen CopyOnWriteDict has lost a value: {self._reason}; give its class a __deepcopy__")

    __getattr__ = __reduce__ = __repr__ = __iter__ = __bool__ = _fail


class ShardedDict(MutableMapping[K, V], Generic[K, V]):
    """The shards of a :class:`CopyOnWriteDict`. On its own, it shares its values with its frozen views."""

    __slots__ = ("_frozen", "_key_order", "_parts", "_touched")

    def __init__(self) -> None:
        self._parts: list[dict[K, V]] = [_Shard() for _ in range(_PARTS)]
        self._frozen = bytearray(_PARTS)
        self._key_order: KeyOrder[K] | None = None
        self._touched: dict[K, None] | None = None

    def freeze(self) -> list[dict[K, V]]:
        """Return the current contents as shards that later assignments and deletions do not affect."""
        self._frozen = bytearray(b"\1" * _PARTS)
        return self._parts.copy()

    def record_touched(self, touched: dict[K, None] | None) -> None:
        """Add each key that may change from now on to ``touched``, or with None stop that."""
        self._touched = touched

    def _thaw(self, place: int) -> None:
        self._parts[place] = _Shard(self._parts[place])
        self._frozen[place] = 0

    def __getitem__(self, key: K) -> V:
        return self._parts[hash(key) % _PARTS][key]

    def __contains__(self, key: object) -> bool:
        return key in self._parts[hash(key) % _PARTS]

    def __setitem__(self, key: K, value: V) -> None:
        place = hash(key) % _PARTS
        if self._frozen[place]:
            self._thaw(place)
        if self._key_order is not None and key not in self._parts[place]:
            self._key_order.add(key)
        self._parts[place][key] = value
        if self._touched is not None:
            self._touched[key] = None

    def __delitem__(self, key: K) -> None:
        place = hash(key) % _PARTS
        if self._frozen[place]:
            self._thaw(place)
        del self._parts[place][key]
        if self._key_order is not None:
            self._key_order.discard(key)
        if self._touched is not None:
            self._touched[key] = None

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


@set_module("orbit_net.raft")
class CopyOnWriteDict(ShardedDict[K, V]):
    """A sharded dict that takes a consistent snapshot in constant time (:meth:`freeze`).

    The first write to a shard after :meth:`freeze` copies that shard. While a frozen view exists, the first read of a
    mutable value gives the view a deep copy of it. So a command may change a value in place, if it has read that value
    from this dict.

    Iteration has an arbitrary order that is the same on all replicas, if the keys are strings, bytes, dates or enums,
    or tuples and frozen dataclasses of those and numbers. Sort other keys before a state machine iterates over them.
    The first iteration builds an index of all keys, which later writes maintain.
    """

    __slots__ = ("_view_lock", "_view_parts")

    def __init__(self) -> None:
        super().__init__()
        self._view_parts: dict[int, list[ref[dict[K, V]]]] = {}
        """By position, the former shards that a view may still have."""
        self._view_lock = RLock()  # a read changes the shards too, and may come from another thread

    def freeze(self) -> list[dict[K, V]]:
        """Return the current contents as shards that later commands do not affect. Do not modify them.

        Take each value from its shard in the step that encodes it. Each process divides the keys among the shards
        differently.
        """
        with self._view_lock:
            return super().freeze()

    def _thaw(self, place: int) -> None:
        with self._view_lock:
            if self._frozen[place]:
                self._view_parts.setdefault(place, []).append(ref(self._parts[place]))
                super()._thaw(place)
                self._views_of(place)

    def _views_of(self, place: int) -> list[dict[K, V]]:
        """Return the former shards at ``place`` that still exist, and discard the references to the others."""
        parts = [part for each in self._view_parts.get(place, ()) if (part := each()) is not None]
        if parts:
            self._view_parts[place] = list(map(ref, parts))
        else:
            self._view_parts.pop(place, None)
        return parts

    def __getitem__(self, key: K) -> V:
        place = hash(key) % _PARTS
        value = self._parts[place][key]
        if (self._frozen[place] or place in self._view_parts) and type(value) not in _IMMUTABLE:
            self._unshare(place, key, value)
        if self._touched is not None and type(value) not in _IMMUTABLE:
            self._touched[key] = None  # the caller may change it in place
        return value

    def _unshare(self, place: int, key: K, value: V) -> None:
        """Give the views a copy of a value that the caller may change."""
        with self._view_lock:
            self._thaw(place)
            for part in self._views_of(place):
                if part.get(key) is value:
                    try:
                        part[key] = deepcopy(value)
                    except Exception as error:  # noqa: BLE001 - only this replica is taking a snapshot now
                        part[key] = cast("V", _Uncopied(value, error))

    def __getstate__(self) -> Any:
        """Leave out the views, and the index of the keys, which is rebuilt on demand."""
        state: Any = super().__getstate__()
        if isinstance(state, tuple) and isinstance(state[-1], dict):  # a mixin may return anything
            for name in _LOCAL:
                state[-1].pop(name, None)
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


def peek(values: Mapping[K, V], key: K) -> V | None:
    """Return ``values.get(key)`` for a caller that does not change the value, so that no view needs a copy."""
    if type(values) is CopyOnWriteDict and key in values:
        return cast("V", ShardedDict.__getitem__(values, key))
    return values.get(key)


def frozen_value(parts: list[dict[K, V]], key: K) -> V:
    """Return the value of a key in the result of :meth:`CopyOnWriteDict.freeze`."""
    return parts[hash(key) % _PARTS][key]
