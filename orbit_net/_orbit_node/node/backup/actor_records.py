"""Restores the durable actors of a backup into any state store. Blocking."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from hashlib import sha256
from typing import TYPE_CHECKING

import anyio

from orbit_net._actors.state.store import Write, is_actor
from orbit_net._orbit_node.etcd.client import end_of
from orbit_net._orbit_node.keyspace.core.commands import encode_request
from orbit_net._orbit_node.node.backup.record_file import RecordFile
from orbit_net._orbit_node.node.store.backend import StoreKind, new_store, state_keys, store_kind
from orbit_net._orbit_node.stores.backend import check_format
from orbit_net._orbit_node.stores.copying import check_target, fill
from orbit_net._orbit_node.stores.etcd import ANY_RECORD
from orbit_net._orbit_node.stores.identity import IDENTITY, Identity
from orbit_net.errors import ConfigurationError
from orbit_net.keyspace import Keyspace
from orbit_net.proto.etcdserverpb import DeleteRangeRequest
from orbit_net.proto.orbit.node import SnapshotHead

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from orbit_net._actors.state.store import Record
    from orbit_net._orbit_node.node.backup.content import Backup
    from orbit_net._orbit_node.node.configuration.config import NodeConfig
    from orbit_net._orbit_node.stores.etcd import StateKeys


def count_actors(backup: Backup) -> int:
    """Return the number of durable actors in a backup."""
    if backup.actors is not None or backup.keyspace is None:
        return sum(is_actor(record.actor) for record in backup.actors or ())
    return sum(bool(ANY_RECORD.search(pair.key)) for pair in backup.keyspace.versions.range(b"", None))


def prepare_actors(backup: Backup, config: NodeConfig) -> tuple[Backup, Callable[[], Identity | None]]:
    """Check that the node's store can take the backup's actors.

    Returns the backup to restore, whose key space has them if that is the store, and a function that writes them to
    any other store and returns the store's new identity. Raises :class:`ConfigurationError` and :class:`StorageError`.
    """
    keys = state_keys(config)
    records = from_keyspace(backup, keys) if backup.actors is None else backup.actors
    has_records = any(record.actor != IDENTITY for record in records)
    if store_kind(config) is StoreKind.KEYSPACE:
        if backup.actors is not None:
            keyspace = _with_records(backup.keyspace or Keyspace(), keys, records)
            backup = replace(backup, keyspace=keyspace, raft=backup.raft or SnapshotHead(keyspace=True))
        if has_records and backup.keyspace is not None:
            identity = Identity(sha256(backup.checksum).hexdigest()[:16])  # the same on every node
            stored = backup.keyspace.versions.get(keys.actors + IDENTITY.encode())
            write = Write(IDENTITY, 0 if stored is None else stored.mod_revision, 0, identity.encode())
            backup.keyspace.apply(0, encode_request(keys.transaction([write])))
            return backup, lambda: identity
    elif has_records:
        anyio.run(_check, config, records)
        return backup, partial(anyio.run, _write, config, records)
    return backup, lambda: None


def from_keyspace(backup: Backup, keys: StateKeys) -> list[Record]:
    """Return the records in a backup's key space. Raises :class:`ConfigurationError` and :class:`StorageError`."""
    if backup.keyspace is None:
        return []
    versions = backup.keyspace.versions
    if (mark := versions.get(keys.format)) is not None:
        check_format("the backup's state store", mark.value.decode(errors="replace"))
    records = [keys.record(pair) for pair in versions.range(keys.actors, end_of(keys.actors))]
    if not records and count_actors(backup):
        raise ConfigurationError(
            f"the backup has durable actors, but none under {keys.root.decode()}: "
            "use the node.namespace and directory.prefix of the saved cluster"
        )
    return records


def _with_records(keyspace: Keyspace, keys: StateKeys, records: Iterable[Record]) -> Keyspace:
    keyspace.apply(0, encode_request(DeleteRangeRequest(key=keys.root, range_end=end_of(keys.root))))
    keyspace.apply(0, encode_request(keys.mark()))
    for record in records:
        if record.actor != IDENTITY:
            keyspace.apply(0, encode_request(keys.transaction([Write(record.actor, 0, 0, record.data, record.due)])))
    return keyspace


async def _check(config: NodeConfig, records: list[Record] | RecordFile) -> None:
    by_actor = records if isinstance(records, RecordFile) else {record.actor: record for record in records}

    async def load(actor: str) -> Record | None:
        return by_actor.get(actor)

    async with new_store(config) as store:
        await check_target(store, load)


async def _write(config: NodeConfig, records: Iterable[Record]) -> Identity:
    async with new_store(config) as store:
        return await fill(store, records)
