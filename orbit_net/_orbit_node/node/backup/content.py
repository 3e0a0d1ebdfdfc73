"""The content of a backup of ``OrbitNode`` instances, or of a snapshot of their key space."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from orbit_net._actors.state.store import Record
from orbit_net._operations.backup.file import open_backup
from orbit_net._operations.backup.parts import decode_states
from orbit_net._orbit_node.etcd.client import end_of
from orbit_net._orbit_node.homes.encoding import view_from_proto
from orbit_net._orbit_node.keyspace.backup import PartialKeyspace, open_snapshot
from orbit_net._orbit_node.node.backup.group_outline import collect_embedded
from orbit_net._orbit_node.stores.identity import IDENTITY
from orbit_net._rpc.codec.steps import drain
from orbit_net._transports.group.section import read_section
from orbit_net._transports.group.state import SystemState
from orbit_net.errors import DecodeError
from orbit_net.keyspace import Keyspace
from orbit_net.proto.orbit.node import SnapshotHead, StatePart

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping
    from pathlib import Path

    from orbit_net._operations.backup.embedded import EmbeddedBackup
    from orbit_net._operations.backup.file import BackupFile
    from orbit_net._orbit_node.node.backup.record_file import PairFile, RecordFile
    from orbit_net.model import AddressableReference, NodeId
    from orbit_net.proto.mvccpb import KeyValue

_BULK: Final = re.compile(rb":state/(?:actors/(?!%s\Z)|due/|written\Z)" % IDENTITY.encode())
"""Finds the keys of a state store that grow with its actors and their saves. A restore changes none of them singly."""


@dataclass(frozen=True, slots=True)
class Section:
    """The transactional state of one node."""

    node: NodeId
    shards: frozenset[NodeId]
    states: Mapping[AddressableReference, str]


@dataclass(slots=True)
class Backup:
    """The content of a backup file.

    Args:
        checksum: Identifies the file.
        sections: The nodes that had shards; none in a snapshot of the key space alone.
        raft: Describes the snapshot of Raft's state machine, if the cluster had one.
        keyspace: That state machine, if it is the key space.
        bulk: The keys of state stores that ``keyspace`` lacks, if they were read into a file.
        system: The idempotency keys of the commands beside that key space.
        snapshot: Its snapshot otherwise.
        actors: The records of durable actors, if their store was not the key space.
        unsharded: The cluster had never had a participant of two-phase commit, so it had no shards.
    """

    checksum: bytes
    sections: list[Section] = field(default_factory=list)
    raft: SnapshotHead | None = None
    keyspace: Keyspace | None = None
    bulk: PairFile | None = None
    system: SystemState = field(default_factory=SystemState)
    snapshot: list[bytes] = field(default_factory=list)
    actors: list[Record] | RecordFile | None = None
    unsharded: bool = False

    @property
    def shards(self) -> frozenset[NodeId]:
        """All shards."""
        return frozenset(shard for section in self.sections for shard in section.shards)

    def pairs(self, prefix: bytes = b"") -> Iterator[KeyValue]:
        """Yield the pairs of the key space whose keys have a prefix, including those in ``bulk``."""
        if self.keyspace is not None:
            yield from self.keyspace.versions.range(prefix, end_of(prefix) if prefix else None)
        if self.bulk is not None:
            yield from self.bulk.starting_with(prefix)

    def pair(self, key: bytes) -> KeyValue | None:
        """Return the pair of the key space with a key, or None."""
        found = None if self.keyspace is None else self.keyspace.versions.get(key)
        if found is None and self.bulk is not None:
            return self.bulk.get(key)
        return found


def read_any_backup(path: Path, progress: Callable[[int], None] = lambda size: None) -> Backup | EmbeddedBackup:
    """Verify and read a cluster backup, or a snapshot of the key space. ``progress`` gets the bytes read so far.

    Raises :class:`OSError`, and :class:`DecodeError` for a file that is damaged, of a newer format, or no backup.
    """
    with open_backup(path, progress) as file:
        if file.is_of_embedded:
            return collect_embedded(file)
        return collect_backup(path, file, [])


def collect_backup(
    path: Path, file: BackupFile, actors: list[Record] | RecordFile, bulk: PairFile | None = None
) -> Backup:
    """Read an open file that is not of ``EmbeddedNode`` instances.

    Its actors' records are added to ``actors``. Those in its key space go to ``bulk``, or else stay in memory.
    """
    backup = Backup(file.checksum, bulk=bulk)
    if file.parts is None:
        backup.raft = SnapshotHead(keyspace=True)
        with open_snapshot(path) as pieces:
            backup.keyspace = _keyspace_in(pieces, bulk)
        return backup
    _collect(backup, file.parts, actors)
    if backup.raft is not None and backup.raft.keyspace:
        backup.system, rest = drain(read_section(file.snapshot))
        backup.keyspace = _keyspace_in(rest or iter(()), bulk)
    return backup


def _keyspace_in(pieces: Iterator[bytes], bulk: PairFile | None) -> Keyspace:
    if bulk is not None:
        return PartialKeyspace(pieces, _BULK.search, bulk.add)
    keyspace = Keyspace()
    for _ in keyspace.restore_pieces(pieces):
        pass
    return keyspace


def _collect(backup: Backup, parts: Iterator[StatePart], actors: list[Record] | RecordFile) -> None:
    views, chunks = [], list[list[bytes]]()
    for part in parts:
        if part.view is not None:
            views.append(view_from_proto(part.view))
            chunks.append([])
        elif part.raft is not None:
            backup.raft = part.raft
        elif part.actors is not None:
            backup.actors = actors
            actors.extend(Record(one.actor, 0, 0, one.data, one.due) for one in part.actors.records)
        elif part.records and chunks:
            chunks[-1].append(part.records)
        elif backup.raft is None or not backup.raft.keyspace:
            backup.snapshot.append(part.snapshot)
    for view, records in zip(views, chunks, strict=True):
        if shards := view.shards_on(view.node):  # a removed node still has outdated states
            backup.sections.append(Section(view.node, shards, decode_states(records).states))
    stored = sorted(shard for section in backup.sections for shard in section.shards)
    if views and not any(view.recorded for view in views) and not any(any(records) for records in chunks):
        backup.sections, backup.unsharded = [], True
    elif not views or any(sorted(view.homes) != stored for view in views):
        raise DecodeError(
            "the backup does not hold each shard of actor state exactly once: "
            "the nodes disagreed about which of them stores each shard"
        )
