"""A state store in memory, for tests and simulations."""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from heapq import nsmallest
from typing import TYPE_CHECKING

import anyio.lowlevel

from orbit_net._actors.state.store import Conflict, Due, Fenced, Record

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Sequence

    from orbit_net._actors.state.store import Write


class MemoryStore:
    """A :class:`~orbit_net._actors.state.store.StateStore` whose records last as long as the object."""

    def __init__(self) -> None:
        self.records: dict[str, Record] = {}
        self._index: list[Due] = []

    async def load(self, actor: str) -> Record | None:
        """Return an actor's record, or None."""
        await anyio.lowlevel.checkpoint()
        return self.records.get(actor)

    async def commit(self, writes: Sequence[Write]) -> Sequence[int]:
        """Apply all writes or none, and return the versions."""
        await anyio.lowlevel.checkpoint()
        return self.apply(writes)

    def apply(self, writes: Sequence[Write]) -> list[int]:
        """Commit without yielding to the event loop."""
        stored = [self.records.get(write.actor) or Record(write.actor, 0, 0, b"") for write in writes]
        for write, record in zip(writes, stored, strict=True):
            if record.fence > write.fence:
                raise Fenced(f"{write.actor} was saved with fencing token {record.fence}, above {write.fence}")
        for write, record in zip(writes, stored, strict=True):
            if record.version != write.version:
                raise Conflict(f"{write.actor} has version {record.version}, not {write.version}")
        for write, record in zip(writes, stored, strict=True):
            if write.data is None:
                continue
            self.records[write.actor] = Record(write.actor, record.version + 1, write.fence, write.data, write.due)
            if record.due is not None:
                del self._index[bisect_left(self._index, Due(record.due, write.actor))]
            if write.due is not None:
                insort(self._index, Due(write.due, write.actor))
        return [record.version + (write.data is not None) for write, record in zip(writes, stored, strict=True)]

    async def due(self, until: int, *, after: Due | None = None, limit: int) -> Sequence[Due]:
        """Return the next entries of the reminder index."""
        await anyio.lowlevel.checkpoint()
        start = 0 if after is None else bisect_right(self._index, after)
        return [entry for entry in self._index[start : start + limit] if entry.due <= until]

    async def scan(self, *, after: str = "", limit: int) -> Sequence[Record]:
        """Return the next records in the order of their IDs."""
        await anyio.lowlevel.checkpoint()
        return [self.records[actor] for actor in nsmallest(limit, (actor for actor in self.records if actor > after))]

    async def scan_snapshot(self, after: str) -> AsyncGenerator[Sequence[Record]]:
        """Yield the records that follow ``after`` as they are at one moment."""
        await anyio.lowlevel.checkpoint()
        if page := [self.records[actor] for actor in sorted(self.records) if actor > after]:
            yield page

    def __repr__(self) -> str:
        return f"<MemoryStore of {len(self.records)} records>"
