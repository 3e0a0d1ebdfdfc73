"""An order of a dict's keys that is the same in every process.

Python salts the hash of a string in each process, and the order of insertion depends on the snapshot from which a
replica has started. So a key that has text in it is placed by the CRC of that text, its *label*. Any other key is
placed by its hash, which for a number is the same everywhere. Lookups never use a label, so it need not agree with the
key's ``==``.
"""

from __future__ import annotations

from collections import UserString
from dataclasses import fields, is_dataclass
from datetime import date
from enum import Enum
from typing import TYPE_CHECKING, Any, Final, Generic, TypeVar
from zlib import crc32

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

K = TypeVar("K")

_BUCKETS: Final = 4_096
"""With a million keys, a bucket is sorted in about 50 microseconds. Another number would give another order."""


def _label(key: Any) -> str:
    """Return the text that stands for a key whose hash differs between processes, or "" for any other key."""
    try:
        return _unchecked_label(key)
    except Exception:  # noqa: BLE001 - any hashable key must work, also one with a cycle or an unhashable field
        return ""


def _unchecked_label(key: Any) -> str:
    if isinstance(key, str):
        return str.__str__(key) or "''"
    if isinstance(key, UserString):
        return _unchecked_label(key.data)
    if isinstance(key, int | float):
        return ""
    if isinstance(key, bytes):
        return bytes.__repr__(key)
    if isinstance(key, Enum):
        return str(key.name)
    if isinstance(key, date):
        return key.isoformat()
    if key is None:  # before Python 3.12 its hash is its address
        return "None"
    return _compound_label(key)


def _compound_label(key: Any) -> str:
    if isinstance(key, tuple | frozenset):
        items = list(key)
    elif is_dataclass(key) and not isinstance(key, type) and type(key).__hash__ is not object.__hash__:
        hashed = [field for field in fields(key) if (field.compare if field.hash is None else field.hash)]
        items = [getattr(key, field.name, None) for field in hashed]
    else:
        return ""
    labels = [_unchecked_label(item) for item in items]
    if not any(labels):
        return ""
    for index, item in enumerate(items):
        if isinstance(item, int | float):
            labels[index] = repr(item)
        elif not labels[index] and type(item).__hash__ is not None:
            labels[index] = str(hash(item))
    return repr(sorted(labels) if isinstance(key, frozenset) else labels)


class KeyOrder(Generic[K]):
    """An index of keys in that order. ``is_complete`` is set once all keys of the dict have been added."""

    __slots__ = ("_buckets", "is_complete")

    def __init__(self) -> None:
        self._buckets: list[dict[K, str]] = [{} for _ in range(_BUCKETS)]
        self.is_complete = False

    def _bucket(self, key: K, label: str) -> dict[K, str]:
        number = crc32(label.encode("utf-8", "surrogatepass")) if label else hash(key)
        return self._buckets[number % _BUCKETS]

    def add(self, key: K) -> None:
        """Add a key that the dict has gained."""
        label = _label(key)
        self._bucket(key, label)[key] = label

    def add_all(self, keys: Iterable[Any]) -> None:
        """Add many keys. A state machine waits for that, so the usual ones take no function call."""
        buckets: list[dict[Any, str]] = self._buckets
        for key in keys:
            if type(key) is str and key.isascii() and key:
                buckets[crc32(key.encode()) % _BUCKETS][key] = key
            else:
                self.add(key)

    def discard(self, key: K) -> None:
        """Remove a key. The dict may have stored an equal one with another label, such as "Ann" for "ann"."""
        if self._bucket(key, _label(key)).pop(key, None) is None:
            for bucket in filter(None, self._buckets):
                bucket.pop(key, None)

    def __iter__(self) -> Iterator[K]:
        for bucket in filter(None, self._buckets):
            labels = bucket.copy()  # the dict may change during the iteration
            yield from sorted(labels, key=labels.__getitem__)
