"""Restores the durable actors of a backup into any state store. Blocking."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from hashlib import sha256
from itertools import chain
from typing import TYPE_CHECKING, NamedTuple

import anyio

from orbit_net._actors.state.store import Write, is_actor
from orbit_net._orbit_node.etcd.client import end_of
from orbit_net._orbit_node.keyspace.core.commands import encode_request
from orbit_net._orbit_node.node.store.backend import StoreKind, new_store, state_keys, store_kind
from orbit_net._orbit_node.stores.backend import check_format
from orbit_net._orbit_node.stores.copying import check_target, fill
from orbit_net._orbit_node.stores.etcd import ANY_RECORD
from orbit_net._orbit_node.stores.identity import IDENTITY, Identity
from orbit_net.errors import ConfigurationError
from orbit_net.keyspace import Keyspace
from orbit_net.proto.etcdserverpb import DeleteRangeRequest
from orbit_net.proto.mvccpb import KeyValue
from orbit_net.proto.orbit.node import SnapshotHead

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from orbit_net._actors.state.store import Record
    from orbit_net._orbit_node.node.backup.content import Backup
    from orbit_net._orbit_node.node.backup.record_file import RecordFile
    from orbit_net._orbit_node.node.configuration.config import NodeConfig
    from orbit_net._orbit_node.stores.etcd import StateKeys


def count_actors(backup: Backup) -> int:
    """Return the number of durable actors in a backup."""
    if backup.actors is not None or backup.keyspace is None:
        return sum(is_actor(record.actor) for record in backup.actors or ())
    return sum(bool(ANY_RECORD.search(pair.key)) for pair in backup.pairs())


class Prepared(NamedTuple):
    """The actors of a backup, which the node's store can take.

    Attributes:
        backup: The backup to restore.
        write: Writes the actors to a store other than the key space, and returns the store's new identity.
        pairs: What to add to the backup's ``keyspace``. It can be read once.
    """

    backup: Backup
    write: Callable[[], Identity | None]
    pairs: Iterable[KeyValue]


def prepare_actors(backup: Backup, config: NodeConfig) -> Prepared:
    """Check that the node's store can take the actors. Raises :class:`ConfigurationError` and :class:`StorageError`."""
    keys = state_keys(config)
    records = from_keyspace(backup, keys) if backup.actors is None else backup.actors
    has_records = any(record.actor != IDENTITY for record in records)
    pairs: Iterable[KeyValue] = () if backup.bulk is None else backup.bulk.starting_with()
    if store_kind(config) is StoreKind.KEYSPACE:
        if backup.actors is not None:
            keyspace = _with_empty_store(backup.keyspace or Keyspace(), keys)
            backup = replace(backup, keyspace=keyspace, raft=backup.raft or SnapshotHead(keyspace=True))
            others = (pair for pair in pairs if not pair.key.startswith(keys.root))
            pairs = chain(others, _pairs(records, keys, keyspace.revision))
        if has_records and backup.keyspace is not None:
            identity = Identity(sha256(backup.checksum).hexdigest()[:16])  # the same on every node
            stored = backup.keyspace.versions.get(keys.actors + IDENTITY.encode())
            write = Write(IDENTITY, 0 if stored is None else stored.mod_revision, 0, identity.encode())
            backup.keyspace.apply(0, encode_request(keys.transaction([write])))
            return Prepared(backup, lambda: identity, pairs)
    elif has_records:
        anyio.run(_check, config, records)
        return Prepared(backup, partial(anyio.run, _write, config, records), pairs)
    return Prepared(backup, lambda: None, pairs)


class KeyspaceRecords:
    """The records under ``keys`` in a backup's key space."""

    def __init__(self, backup: Backup, keys: StateKeys) -> None:
        self._backup = backup
        self._keys = keys

    def get(self, actor: str) -> Record | None:
        """Return the record with an ID, or None."""
        pair = self._backup.pair(self._keys.actors + actor.encode())
        return None if pair is None else self._keys.record(pair)

    def __iter__(self) -> Iterator[Record]:
        return map(self._keys.record, self._backup.pairs(self._keys.actors))


def from_keyspace(backup: Backup, keys: StateKeys) -> KeyspaceRecords:
    """Return the records in a backup's key space. Raises :class:`ConfigurationError` and :class:`StorageError`."""
    if (mark := backup.pair(keys.format)) is not None:
        check_format("the backup's state store", mark.value.decode(errors="replace"))
    records = KeyspaceRecords(backup, keys)
    if not any(records) and count_actors(backup):
        raise ConfigurationError(
            f"the backup has durable actors, but none under {keys.root.decode()}: "
            "use the node.namespace and directory.prefix of the saved cluster"
        )
    return records


def _with_empty_store(keyspace: Keyspace, keys: StateKeys) -> Keyspace:
    keyspace.apply(0, encode_request(DeleteRangeRequest(key=keys.root, range_end=end_of(keys.root))))
    keyspace.apply(0, encode_request(keys.mark()))
    return keyspace


def _pairs(records: Iterable[Record], keys: StateKeys, revision: int) -> Iterator[KeyValue]:
    """Yield what a commit of the records at ``revision`` puts into an empty store."""
    for record in records:
        if record.actor == IDENTITY:
            continue
        for operation in keys.transaction([Write(record.actor, 0, 0, record.data, record.due)]).success:
            put = operation.request_put
            assert put is not None
            yield KeyValue(key=put.key, value=put.value, create_revision=revision, mod_revision=revision, version=1)


async def _check(config: NodeConfig, records: list[Record] | RecordFile | KeyspaceRecords) -> None:
    by_actor = {record.actor: record for record in records} if isinstance(records, list) else records

    async def load(actor: str) -> Record | None:
        return by_actor.get(actor)

    async with new_store(config) as store:
        await check_target(store, load)


async def _write(config: NodeConfig, records: Iterable[Record]) -> Identity:
    async with new_store(config) as store:
        return await fill(store, records)
