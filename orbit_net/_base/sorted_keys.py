"""A sorted set of strings, bytes or tuples, for reading ranges of keys."""

from __future__ import annotations

import sys
from bisect import bisect_left, bisect_right, insort
from typing import Any, Final, Generic, TypeVar

Key = TypeVar("Key", str, bytes, tuple[Any, ...])

_BLOCK_SIZE: Final = 1_000
"""Maximum keys per block. It balances the cost of an insertion against the number of blocks."""


class SortedKeys(Generic[Key]):
    """A sorted set of keys, stored as a list of sorted blocks. Operations take microseconds with millions of keys.

    A range's ``end`` is exclusive, and None means no upper bound. ``empty`` is the lowest key of the type.
    """

    __slots__ = ("_blocks", "_firsts")

    def __init__(self, empty: Key) -> None:
        self._blocks: list[list[Key]] = [[]]
        self._firsts: list[Key] = [empty]
        """The lower bound of each block."""

    def add(self, key: Key) -> None:
        """Add a key that is not in the set."""
        block_index = bisect_right(self._firsts, key) - 1
        block = self._blocks[block_index]
        insort(block, key)
        if len(block) > _BLOCK_SIZE:
            half = _BLOCK_SIZE // 2
            self._blocks.insert(block_index + 1, block[half:])
            self._firsts.insert(block_index + 1, block[half])
            del block[half:]

    def remove(self, key: Key) -> None:
        """Remove a key that is in the set."""
        block_index, index = self._find(key)
        block = self._blocks[block_index]
        del block[index]
        if not block and block_index:
            del self._blocks[block_index], self._firsts[block_index]

    def count(self, start: Key, end: Key | None) -> int:
        """Return how many keys a range has."""
        if end is not None and end <= start:
            return 0
        blocks = self._blocks
        first, low = self._find(start)
        last, high = (len(blocks) - 1, len(blocks[-1])) if end is None else self._find(end)
        return sum(len(blocks[block_index]) for block_index in range(first, last)) - low + high

    def between(self, start: Key, end: Key | None, limit: int | None = None, *, reverse: bool = False) -> list[Key]:
        """Return the keys of a range, at most ``limit`` of them. With ``reverse``, from the highest down."""
        keys: list[Key] = []
        if end is not None and end <= start:
            return keys
        if reverse:
            return self._descending(start, end, limit)
        block_index, low = self._find(start)
        while block_index < len(self._blocks) and (limit is None or len(keys) < limit):
            block = self._blocks[block_index]
            high = len(block) if end is None else bisect_left(block, end)
            keys += block[low:high] if limit is None else block[low : min(high, low + limit - len(keys))]
            if high < len(block):
                break
            block_index, low = block_index + 1, 0
        return keys

    def _descending(self, start: Key, end: Key | None, limit: int | None) -> list[Key]:
        keys: list[Key] = []
        block_index = len(self._blocks) - 1 if end is None else bisect_right(self._firsts, end) - 1
        while block_index >= 0 and (limit is None or len(keys) < limit):
            block = self._blocks[block_index]
            low = bisect_left(block, start)
            high = len(block) if end is None else bisect_left(block, end)
            if limit is not None:
                low = max(low, high - (limit - len(keys)))
            keys += reversed(block[low:high])
            if self._firsts[block_index] <= start:
                break
            block_index -= 1
        return keys

    def _find(self, key: Key) -> tuple[int, int]:
        block_index = bisect_right(self._firsts, key) - 1
        return block_index, bisect_left(self._blocks[block_index], key)

    def __contains__(self, key: Key) -> bool:
        block_index, index = self._find(key)
        block = self._blocks[block_index]
        return index < len(block) and block[index] == key

    def __len__(self) -> int:
        return sum(map(len, self._blocks))

    def __repr__(self) -> str:
        return f"<SortedKeys, {len(self)} in {len(self._blocks)} blocks>"


def end_of(prefix: str) -> str | None:
    """Return the lowest string above all that start with ``prefix``, if there is one."""
    stem = prefix.rstrip(chr(sys.maxunicode))
    return stem[:-1] + chr(ord(stem[-1]) + 1) if stem else None
