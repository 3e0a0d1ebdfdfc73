"""Keys in their order."""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from typing import Final

_MOST: Final = 1_000
"""Keys of a block: few enough to move them all at each change, and enough to have few blocks."""


class SortedKeys:
    """A sorted set of keys, in blocks: a change, a count and the way to a key cost some microseconds among millions.

    An ``end`` is not part of its range; None is the end of all keys.
    """

    __slots__ = ("_blocks", "_firsts")

    def __init__(self) -> None:
        self._blocks: list[list[bytes]] = [[]]
        self._firsts = [b""]
        """Of each block: no key in it is smaller, and none of the blocks before it is not."""

    def add(self, key: bytes) -> None:
        """Add a key that is not there."""
        place = bisect_right(self._firsts, key) - 1
        block = self._blocks[place]
        insort(block, key)
        if len(block) > _MOST:
            half = _MOST // 2
            self._blocks.insert(place + 1, block[half:])
            self._firsts.insert(place + 1, block[half])
            del block[half:]

    def remove(self, key: bytes) -> None:
        """Remove a key that is there."""
        place, index = self._find(key)
        block = self._blocks[place]
        del block[index]
        if not block and place:
            del self._blocks[place], self._firsts[place]

    def count(self, start: bytes, end: bytes | None) -> int:
        """Return how many keys a range has."""
        if end is not None and end <= start:
            return 0
        blocks = self._blocks
        first, low = self._find(start)
        last, high = (len(blocks) - 1, len(blocks[-1])) if end is None else self._find(end)
        return sum(len(blocks[place]) for place in range(first, last)) - low + high

    def between(self, start: bytes, end: bytes | None, limit: int | None = None) -> list[bytes]:
        """Return the keys of a range, at most ``limit`` of them."""
        keys: list[bytes] = []
        if end is not None and end <= start:
            return keys
        place, low = self._find(start)
        while place < len(self._blocks) and (limit is None or len(keys) < limit):
            block = self._blocks[place]
            high = len(block) if end is None else bisect_left(block, end)
            keys += block[low:high] if limit is None else block[low : min(high, low + limit - len(keys))]
            if high < len(block):
                break
            place, low = place + 1, 0
        return keys

    def _find(self, key: bytes) -> tuple[int, int]:
        place = bisect_right(self._firsts, key) - 1
        return place, bisect_left(self._blocks[place], key)

    def __len__(self) -> int:
        return sum(map(len, self._blocks))

    def __repr__(self) -> str:
        return f"<SortedKeys, {len(self)} in {len(self._blocks)} blocks>"
