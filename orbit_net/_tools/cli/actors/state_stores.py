"""The work of ``orbit-net state`` on the store that an ``OrbitNode``'s configuration names, without a running node."""

from pathlib import Path
from typing import Final

import anyio

from orbit_net._actors.classes.schema.guard import approve
from orbit_net._orbit_node.node.store.backend import StoreKind, new_store, sqlite_file, store_kind
from orbit_net._orbit_node.stores.batching import BatchedStore
from orbit_net._orbit_node.stores.copying import copy as copy_records
from orbit_net._orbit_node.stores.copying import retire
from orbit_net._orbit_node.stores.identity import accept_store
from orbit_net._tools.cli.failure import CommandError, print_lines
from orbit_net.errors import StorageError
from orbit_net.node import NodeConfig

_NOTICE: Final = 1.5
"""Seconds in which a running node notices that its store is being copied. It checks once per second."""


def copy(source: Path, target: Path, *, keep_source: bool) -> tuple[int, tuple[str, str]]:
    """Copy all actors between the stores of two configurations. Return their number, and the names of the stores."""
    old, new = NodeConfig.load(source), NodeConfig.load(target)
    _require_store(old, "copy")

    async def run() -> tuple[int, tuple[str, str]]:
        async with new_store(old) as origin, new_store(new) as destination:
            count = await copy_records(origin, destination, notice=_NOTICE)
            if not keep_source:
                await _retire(origin, destination)
            return count, (origin.backend.name, destination.backend.name)

    return anyio.run(run)


async def _retire(source: BatchedStore, target: BatchedStore) -> None:
    try:
        await retire(source, target)
    except StorageError as error:  # the copy is complete, and no node saves to a store that takes no writes
        print_lines([f"orbit-net: warning: cannot mark {source.backend.name} as copied, so remove it: {error}"])


def accept_in_place_of(config: Path | None, replaced: str) -> tuple[str, str]:
    """Accept the configured store in place of the one with the identity ``replaced``. Return its name and identity."""
    settings = NodeConfig.load(config)

    async def run() -> tuple[str, str]:
        async with new_store(settings) as store:
            return store.backend.name, (await accept_store(store, replaced)).id

    return anyio.run(run)


def accept_change(config: Path | None, actor_type: str, code: str) -> str:
    """Record the approval of a class's change in the configured store, and return the store's name."""
    settings = NodeConfig.load(config)
    _require_store(settings, "accept")

    async def run() -> str:
        async with new_store(settings) as store:
            if not await approve(store, actor_type, code):
                raise CommandError(f"{store.backend.name} has no schema of {actor_type}")
            return store.backend.name

    try:
        return anyio.run(run)
    except StorageError as error:
        if store_kind(settings) is not StoreKind.KEYSPACE:
            raise
        advice = "the key space needs a majority of its nodes; if none starts, run them without MODULE:OBJECT"
        raise CommandError(f"{error}; {advice}") from error


def _require_store(settings: NodeConfig, action: str) -> None:
    if store_kind(settings) is StoreKind.SQLITE and sqlite_file(settings) is None:
        raise CommandError(f"there is nothing to {action}: {settings.folder} holds no state store")
