"""Chooses the state store of durable actors from a node's configuration."""

from __future__ import annotations

import os
from dataclasses import replace
from enum import Enum, auto
from pathlib import Path
from typing import TYPE_CHECKING, Final

from orbit_net._base.aio.tasks import Signal
from orbit_net._base.extras import install_command
from orbit_net._orbit_node.etcd.client import EtcdClient
from orbit_net._orbit_node.node.directories import etcd_arguments
from orbit_net._orbit_node.node.store.guard import StoreGuard
from orbit_net._orbit_node.node.store.record import has_recorded_identity
from orbit_net._orbit_node.stores.batching import BatchedStore
from orbit_net._orbit_node.stores.etcd import EtcdBackend, StateKeys
from orbit_net._orbit_node.stores.memory import MemoryStore
from orbit_net._transports.common.postgres.keepalive import with_keepalive
from orbit_net._transports.common.postgres.settings import PostgresSettings
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit_net._orbit_node.node.configuration.config import NodeConfig
    from orbit_net._orbit_node.node.members import Members
    from orbit_net._orbit_node.stores.backend import StoreBackend

_FILE: Final = "state.db"


class StoreKind(Enum):
    """The kinds of state store."""

    POSTGRES = auto()
    KEYSPACE = auto()
    ETCD = auto()
    SQLITE = auto()
    MEMORY = auto()
    NONE = auto()


def store_kind(config: NodeConfig) -> StoreKind:
    """Return the store that a configuration selects."""
    if config.state.postgres is not None:
        return StoreKind.POSTGRES
    if config.directory.kind != "static":
        return StoreKind.KEYSPACE if config.directory.kind == "raft" else StoreKind.ETCD
    if len(config.peers) > 1 or config.node.data is None:
        return StoreKind.NONE
    return StoreKind.MEMORY if config.node.in_memory else StoreKind.SQLITE


def state_keys(config: NodeConfig) -> StateKeys:
    """Return the keys of the store in the key space or etcd."""
    return StateKeys(config.directory.prefix, config.node.namespace)


def sqlite_file(config: NodeConfig) -> Path | None:
    """Return the SQLite store in the node's data folder, if there is one."""
    path = None if config.folder is None else Path(config.folder, _FILE)
    return path if path is not None and os.path.lexists(path) else None


def _missing_store(config: NodeConfig) -> str:
    if len(config.peers) > 1:
        return (
            f"the {len(config.peers)} nodes in [peers] share none: set directory.kind = 'raft' (with node.data) or "
            "'etcd', or set state.postgres to the URL of a PostgreSQL database"
        )
    return "this node has none: set node.data to a folder, or state.postgres to the URL of a PostgreSQL database"


def new_store(
    config: NodeConfig, address: Callable[[], Awaitable[str]] | None = None, members: Members | None = None
) -> BatchedStore:
    """Return the configured store, not open yet. Raises :class:`ConfigurationError` if there is no durable one.

    ``address`` returns where this node serves the key space; by default that is its configured address. ``members`` are
    those of the running node, if the store is its own.
    """
    return BatchedStore(_new_backend(config, address, members), config.state.timeout)


def _new_backend(
    config: NodeConfig, address: Callable[[], Awaitable[str]] | None, members: Members | None
) -> StoreBackend:
    kind, settings = store_kind(config), config.state

    async def new_client() -> EtcdClient:
        own = await address() if address else str(config.address(config.listen))
        arguments = etcd_arguments(config, own, members)
        etcd = replace(arguments.pop("settings"), timeout=settings.timeout, try_timeout=settings.timeout / 2)
        return EtcdClient(settings=etcd, **arguments)

    if kind in (StoreKind.KEYSPACE, StoreKind.ETCD):
        return EtcdBackend("etcd" if kind is StoreKind.ETCD else "the key space", state_keys(config), new_client)
    if kind is StoreKind.SQLITE:
        from orbit_net._orbit_node.stores.sqlite import sqlite_backend  # noqa: PLC0415 - Python may be built without it

        return sqlite_backend(Path(config.folder or "", _FILE), settings.timeout)
    if settings.postgres is None:
        raise ConfigurationError(f"durable actors need a state store, and {_missing_store(config)}")
    try:
        from orbit_net._orbit_node.stores.postgres import postgres_backend  # noqa: PLC0415 - an extra
    except ModuleNotFoundError as error:
        raise ConfigurationError(f"state.postgres needs {error.name}: {install_command('postgres')}") from None
    try:
        database = PostgresSettings.load(settings.postgres, os.environ, settings.password)
    except ConfigurationError as error:
        raise ConfigurationError(f"the settings of state.postgres are invalid: {error}") from None
    database = with_keepalive(database, config.transport)
    return postgres_backend(database, config.node.namespace, connections=settings.connections, timeout=settings.timeout)


class NodeStore:
    """The state store of a node. It creates no file and no connection until it is used."""

    def __init__(self, config: NodeConfig, members: Members) -> None:
        self.kind = store_kind(config)
        self._config = config
        self._address = ""
        self._listening = Signal()
        is_durable = self.kind not in (StoreKind.MEMORY, StoreKind.NONE)
        self.database = new_store(config, self._wait_address, members) if is_durable else None
        file = Path(config.folder or "", _FILE) if self.kind is StoreKind.SQLITE else None
        self.guard = None if self.database is None else StoreGuard(config, self.database, file)
        self.store = MemoryStore() if self.kind is StoreKind.MEMORY else self.guard
        """The store as actors use it."""
        self.is_needed = False
        """Whether a durable actor class is registered."""

    def check(self, actor_class: type) -> None:
        """Raise :class:`ConfigurationError` unless this node can host a durable actor class."""
        name = actor_class.__name__
        if self.store is None:
            raise ConfigurationError(
                f"the durable actor {name} needs a state store, and {_missing_store(self._config)}"
            )
        # Version 0.2.0 recorded no identity, so its file is the only evidence of the earlier store.
        file = sqlite_file(self._config)
        if self.kind is not StoreKind.SQLITE and file is not None and not has_recorded_identity(file.parent):
            raise ConfigurationError(
                f"{file} holds the state of actors, but the configuration now selects another store, where {name} "
                "would start without it: run 'orbit-net state copy', and then move the file away"
            )

    @property
    def outside_raft(self) -> BatchedStore | None:
        """The store if a backup must read it: it exists, and is no part of Raft's snapshot."""
        is_unused = self.kind is StoreKind.SQLITE and sqlite_file(self._config) is None
        return None if is_unused or self.kind is StoreKind.KEYSPACE else self.database

    async def existing(self) -> BatchedStore | None:
        """Return the durable store, unless a read would create it. Raises :class:`StorageError`."""
        store = self.database
        if store is not None and isinstance(store.backend, EtcdBackend):
            return store if await store.backend.exists() else None
        return self.outside_raft

    def set_address(self, address: str) -> None:
        """Record where the node listens."""
        self._address = address
        self._listening.set()

    async def _wait_address(self) -> str:
        while not self._address:
            await self._listening.wait()
        return self._address
