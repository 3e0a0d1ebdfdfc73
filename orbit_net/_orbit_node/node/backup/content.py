"""The content of a backup of ``OrbitNode`` instances, or of a snapshot of their key space."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from orbit_net._actors.state.store import Record
from orbit_net._operations.backup.file import open_backup
from orbit_net._operations.backup.parts import decode_states
from orbit_net._orbit_node.homes.encoding import view_from_proto
from orbit_net._orbit_node.node.backup.group_outline import collect_embedded
from orbit_net._rpc.codec.steps import drain
from orbit_net._transports.group.section import read_section
from orbit_net._transports.group.state import SystemState
from orbit_net.errors import DecodeError
from orbit_net.keyspace import Keyspace, read_backup
from orbit_net.proto.orbit.node import SnapshotHead, StatePart

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping
    from pathlib import Path

    from orbit_net._operations.backup.embedded import EmbeddedBackup
    from orbit_net._operations.backup.file import BackupFile
    from orbit_net._orbit_node.node.backup.record_file import RecordFile
    from orbit_net.model import AddressableReference, NodeId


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
        system: The idempotency keys of the commands beside that key space.
        snapshot: Its snapshot otherwise.
        actors: The records of durable actors, if their store was not the key space.
        unsharded: The cluster had never had a participant of two-phase commit, so it had no shards.
    """

    checksum: bytes
    sections: list[Section] = field(default_factory=list)
    raft: SnapshotHead | None = None
    keyspace: Keyspace | None = None
    system: SystemState = field(default_factory=SystemState)
    snapshot: list[bytes] = field(default_factory=list)
    actors: list[Record] | RecordFile | None = None
    unsharded: bool = False

    @property
    def shards(self) -> frozenset[NodeId]:
        """All shards."""
        return frozenset(shard for section in self.sections for shard in section.shards)


def read_any_backup(path: Path, progress: Callable[[int], None] = lambda size: None) -> Backup | EmbeddedBackup:
    """Verify and read a cluster backup, or a snapshot of the key space. ``progress`` gets the bytes read so far.

    Raises :class:`OSError`, and :class:`DecodeError` for a file that is damaged, of a newer format, or no backup.
    """
    with open_backup(path, progress) as file:
        if file.is_of_embedded:
            return collect_embedded(file)
        return collect_backup(path, file, [])


def collect_backup(path: Path, file: BackupFile, actors: list[Record] | RecordFile) -> Backup:
    """Read an open file that is not of ``EmbeddedNode`` instances. Its actors' records are added to ``actors``."""
    if file.parts is None:
        return Backup(file.checksum, raft=SnapshotHead(keyspace=True), keyspace=read_backup(path))
    backup = Backup(file.checksum)
    _collect(backup, file.parts, actors)
    return backup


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
        else:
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
    if backup.raft is not None and backup.raft.keyspace:
        backup.keyspace = Keyspace()
        backup.system, pieces = drain(read_section(backup.snapshot))
        for _ in backup.keyspace.restore_pieces(pieces or iter(())):
            pass
        backup.snapshot = []
