"""Copies records into a state store, without ever overwriting a record that an actor already has there.

``orbit-net state copy`` leaves the actors in the old store too. The new store must be empty, or hold only what an
interrupted run of the command has copied.

The command fails before it copies anything if it notices that a node is still using the old store. After copying, it
compares both stores, and fails if an actor has changed during the copy.

It then marks the old store, so that no node serves the outdated state from there, whatever its data folder has
recorded. If you keep the old store or accept it again, the copy becomes outdated as soon as a node uses the old one. If
you then configure the copy as that node's store, the node rejects the copy.

A store that you restore from a backup gets a new identity, as a copy does. The restore records the new identity in each
node's data folder.
"""

from __future__ import annotations

from contextlib import aclosing, suppress
from dataclasses import replace
from itertools import islice
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._actors.state.store import Conflict, Fenced, Write, is_actor
from orbit_net._base.aio.gather import gather
from orbit_net._orbit_node.stores.backend import PAGE
from orbit_net._orbit_node.stores.identity import IDENTITY, Identity, read_identity, renewed, update_identity
from orbit_net.errors import StorageError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable, Mapping

    from orbit_net._actors.state.store import Record
    from orbit_net._orbit_node.stores.batching import BatchedStore

_AFTER_OWN: Final = "#\x7f"
"""Sorts after the IDs of the runtime's own records, and before those of all actors."""
_ENVIRONMENT: Final = "Note that ORBIT_NET_* variables apply to both configurations"


def _is_copy(record: Record, other: Record | None) -> bool:
    return other is not None and (record.data, record.due) == (other.data, other.due)


async def _has_actors(store: BatchedStore) -> bool:
    return bool(await store.scan(after=_AFTER_OWN, limit=1))


async def first_difference(store: BatchedStore, load: Callable[[str], Awaitable[Record | None]]) -> str | None:
    """Return the first actor of ``store`` for which ``load`` does not return the same state, or None."""
    different: list[str] = []

    async def compare(record: Record) -> None:
        if is_actor(record.actor) and not _is_copy(record, await load(record.actor)):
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
            "Use an empty store, such as a new database"
        )


async def _start_filling(target: BatchedStore) -> None:
    """Make nodes reject an empty store until it is filled. One that has actors is marked already, or is complete."""
    if not await _has_actors(target):
        await update_identity(target, lambda old: replace(renewed(old), incomplete=True))


async def _finish_filling(target: BatchedStore, replaces: Mapping[str, int | None]) -> Identity:
    def finished(old: Identity | None) -> Identity:
        return replace(old or Identity(), incomplete=False, moved_to="").replacing(replaces)

    return await update_identity(target, finished)


async def _insert(target: BatchedStore, records: Iterable[Record]) -> None:
    """Write the records that are missing. Their fencing tokens restart at 0: the new cluster issues its own."""

    async def insert_one(record: Record) -> None:
        if record.actor == IDENTITY:
            return
        try:
            await target.commit([Write(record.actor, 0, 0, record.data, record.due)])
        except (Conflict, Fenced):
            found = await target.load(record.actor)
            if _is_copy(record, found):
                return
            if found is None or is_actor(record.actor):
                raise StorageError(f"{record.actor} was changed in {target.backend.name}: stop its nodes") from None
            await target.commit([Write(record.actor, found.version, found.fence, record.data, record.due, found.due)])

    rest = iter(records)
    while page := list(islice(rest, PAGE)):
        await gather(insert_one, zip(page))


async def fill(target: BatchedStore, records: Iterable[Record]) -> Identity:
    """Write the records of a backup into a store that has passed :func:`check_target`, and return its identity."""
    await _start_filling(target)
    await _insert(target, records)
    return await _finish_filling(target, {})


async def copy(source: BatchedStore, target: BatchedStore, *, notice: float = 0.0) -> int:
    """Copy and verify all records, and return the number of actors. An interrupted copy can be repeated.

    Afterwards the nodes that used ``source`` accept ``target``. Those that are still using ``source`` get ``notice``
    seconds to object before anything is copied.
    """
    name = source.backend.name
    if not await _has_actors(source):
        raise StorageError(f"there is nothing to copy: {name} holds no actors of this namespace. {_ENVIRONMENT}")
    original, present = await read_identity(source), await read_identity(target)
    if original is not None and original.incomplete:
        raise StorageError(f"cannot copy from {name}: it holds an unfinished copy or restore")
    if original is not None and present is not None and original.id == present.id:
        raise StorageError(
            f"both configurations select the same store, {name} with the identity {original.id}. {_ENVIRONMENT}"
        )
    await check_target(target, source.load)
    if original is not None:
        with suppress(StorageError):  # no node saves to a source that takes no writes
            await update_identity(source, lambda old: replace(old or original, copied=True))
        await anyio.sleep(notice)
        if (current := await read_identity(source)) is None or current.generation != original.generation:
            raise StorageError(f"a node is using {name}: stop the application, and copy again. Nothing was copied")
    await _start_filling(target)
    count = 0
    async with aclosing(source.snapshot()) as pages:
        async for page in pages:
            await _insert(target, page)
            count += sum(is_actor(record.actor) for record in page)
    if (actor := await first_difference(source, target.load)) is not None:
        raise StorageError(
            f"{actor} was changed during the copy: stop the application, empty {target.backend.name}, and copy again"
        )
    await _finish_filling(target, {} if original is None else {**original.replaces, original.id: original.generation})
    return count


async def retire(source: BatchedStore, target: BatchedStore) -> None:
    """Make all nodes reject a store that :func:`copy` has copied to ``target``. Raises :class:`StorageError`."""
    successor = await read_identity(target)
    assert successor is not None
    await update_identity(source, lambda old: replace(old or Identity(), moved_to=successor.id))
