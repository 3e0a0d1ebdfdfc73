"""Copies records into a state store, without ever overwriting one."""

from __future__ import annotations

from contextlib import aclosing
from typing import TYPE_CHECKING

from orbit_net._base.aio.gather import gather
from orbit_net._cluster.state.backend import PAGE
from orbit_net._cluster.state.store import Conflict, Fenced, Write
from orbit_net.errors import StorageError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from orbit_net._cluster.state.batching import BatchedStore
    from orbit_net._cluster.state.store import Record


def _is_copy(record: Record, other: Record | None) -> bool:
    return other is not None and (record.data, record.due) == (other.data, other.due)


async def first_difference(store: BatchedStore, load: Callable[[str], Awaitable[Record | None]]) -> str | None:
    """Return the first actor of ``store`` for which ``load`` does not return the same state, or None."""
    different: list[str] = []

    async def compare(record: Record) -> None:
        if not _is_copy(record, await load(record.actor)):
            different.append(record.actor)

    async with aclosing(store.snapshot()) as pages:
        async for page in pages:
            await gather(compare, zip(page))
            if different:
                return min(different)
    return None


async def check_target(target: BatchedStore, load: Callable[[str], Awaitable[Record | None]]) -> None:
    """Raise :class:`StorageError` unless ``target`` is empty, or has only what an earlier run has copied."""
    if (actor := await first_difference(target, load)) is not None:
        raise StorageError(
            f"{target.backend.name} already holds other state, such as that of {actor}. Nothing was changed. "
            "Use an empty store"
        )


async def insert(target: BatchedStore, records: Sequence[Record]) -> None:
    """Write the records that are missing. Their fencing tokens restart at 0: the new cluster issues its own."""

    async def insert_one(record: Record) -> None:
        try:
            await target.commit([Write(record.actor, 0, 0, record.data, record.due)])
        except (Conflict, Fenced):
            if not _is_copy(record, await target.load(record.actor)):
                raise StorageError(f"{record.actor} was changed in {target.backend.name}: stop its nodes") from None

    for start in range(0, len(records), PAGE):
        await gather(insert_one, zip(records[start : start + PAGE]))


async def copy(source: BatchedStore, target: BatchedStore) -> int:
    """Copy and verify all records, and return their number. An interrupted copy can be repeated."""
    if not await source.scan(limit=1):
        raise StorageError(f"there is nothing to copy: {source.backend.name} holds no actors of this namespace")
    await check_target(target, source.load)
    count = 0
    async with aclosing(source.snapshot()) as pages:
        async for page in pages:
            await insert(target, page)
            count += len(page)
    if (actor := await first_difference(source, target.load)) is not None:
        raise StorageError(
            f"{actor} was changed during the copy: stop the application, empty {target.backend.name}, and copy again"
        )
    return count
