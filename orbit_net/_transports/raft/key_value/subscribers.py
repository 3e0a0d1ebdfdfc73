"""Tells the watches of keys and of prefixes which keys have changed."""

from __future__ import annotations

from collections import defaultdict
from typing import TYPE_CHECKING, Final, Protocol
from weakref import WeakSet, WeakValueDictionary

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping


_FEW: Final = 8


class Subscriber(Protocol):
    """A receiver of changes. Its methods run in a turn of the driver, so they must not block or raise."""

    def touch(self, keys: Mapping[str, None]) -> None:
        """Record that these keys may have changed."""

    def invalidate(self) -> None:
        """Record that any key may have changed, or that the node has stopped."""


class Subscribers:
    """Weak references to subscribers. A change costs one lookup for each length of a prefix."""

    def __init__(self) -> None:
        self._by_key: WeakValueDictionary[str, WeakSet[Subscriber]] = WeakValueDictionary()
        self._by_prefix: WeakValueDictionary[str, WeakSet[Subscriber]] = WeakValueDictionary()
        self._prefix_lengths: set[int] = set()

    def add(self, subscriber: Subscriber, key: str, *, is_prefix: bool) -> WeakSet[Subscriber]:
        """Add a subscriber, and return its group, which it must keep."""
        if is_prefix:
            self._prefix_lengths.add(len(key))
        group = (self._by_prefix if is_prefix else self._by_key).setdefault(key, WeakSet())
        group.add(subscriber)
        return group

    def invalidate(self) -> None:
        """Tell all that any key may have changed."""
        for group in (*self._by_key.values(), *self._by_prefix.values()):
            for subscriber in group:
                subscriber.invalidate()

    def publish(self, keys: Iterable[str]) -> None:
        """Pass each key to its subscribers."""
        if not self._by_key and len(self._by_prefix) <= _FEW:  # hot path: most keys then have no subscriber
            prefixes = tuple(self._by_prefix)
            keys = [key for key in keys if key.startswith(prefixes)]
        by_prefix: defaultdict[str, dict[str, None]] = defaultdict(dict)
        for key in keys:
            for subscriber in self._by_key.get(key, ()):
                subscriber.touch({key: None})
            for length in self._prefix_lengths:
                if key[:length] in self._by_prefix:
                    by_prefix[key[:length]][key] = None
        for prefix, matching in by_prefix.items():
            for subscriber in self._by_prefix.get(prefix, ()):
                subscriber.touch(matching)
