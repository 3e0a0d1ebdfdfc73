"""The file format of a cluster backup.

A file has these parts:

1. A line such as ``orbit-net backup 1``, whose number is the format.
2. ``StatePart`` messages. Each is preceded by its length, as four little-endian bytes.
3. A length of zero.
4. The SHA-256 of everything before it.

If a backup contains records of durable actors, it has format 2, and those records come first among its messages. The
separate number makes an earlier release reject the file, instead of reading it and skipping those records. A backup
without such records has format 1. One of ``EmbeddedNode`` instances has format 3.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from hashlib import sha256
from typing import TYPE_CHECKING, BinaryIO, Final

from orbit_net._actors.state.store import Record
from orbit_net._operations.backup.embedded import EmbeddedBackup, collect_embedded
from orbit_net._operations.backup.parts import decode_states
from orbit_net._orbit_node.homes.encoding import view_from_proto
from orbit_net._rpc.codec.steps import drain
from orbit_net._transports.group.section import read_section
from orbit_net._transports.group.state import SystemState
from orbit_net.codec import Codec
from orbit_net.errors import DecodeError
from orbit_net.keyspace import Keyspace, read_backup
from orbit_net.proto.orbit.node import SnapshotHead, StatePart

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping
    from pathlib import Path

    from orbit_net.model import AddressableReference, NodeId


_HEADER: Final = b"orbit-net backup 1\n"
_HEADER_WITH_ACTORS: Final = b"orbit-net backup 2\n"
_HEADER_OF_EMBEDDED: Final = b"orbit-net backup 3\n"
_ANY_HEADER: Final = re.compile(rb"orbit-net backup \d+\n")
_LENGTH: Final = 4
_CHECKSUM: Final = 32
_PIECE: Final = 1_048_576
_codec: Final = Codec()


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
    actors: list[Record] | None = None
    unsharded: bool = False

    @property
    def shards(self) -> frozenset[NodeId]:
        """All shards."""
        return frozenset(shard for section in self.sections for shard in section.shards)


class BackupWriter:
    """Writes a backup into an open file."""

    def __init__(self, file: BinaryIO) -> None:
        self.size = 0
        self._file = file
        self._digest = sha256()

    def add(self, part: StatePart) -> None:
        """Write a part that is not empty."""
        if not self.size:
            self._write(_header_before(part))
        data = _codec.encode(part, StatePart)
        self._write(len(data).to_bytes(_LENGTH, "little") + data)

    def finish(self) -> None:
        """Write the end and the checksum."""
        self._write(bytes(_LENGTH))
        self._write(self._digest.digest())

    def _write(self, data: bytes) -> None:
        self._digest.update(data)
        self.size += self._file.write(data)


def _header_before(first: StatePart) -> bytes:
    if first.embedded is not None:
        return _HEADER_OF_EMBEDDED
    return _HEADER if first.actors is None else _HEADER_WITH_ACTORS


def read_any_backup(path: Path, progress: Callable[[int], None] = lambda size: None) -> Backup | EmbeddedBackup:
    """Verify and read a cluster backup, or a snapshot of the key space. ``progress`` gets the bytes read so far.

    Raises :class:`OSError`, and :class:`DecodeError` for a file that is damaged, of a newer format, or no backup.
    """
    size = path.stat().st_size - _CHECKSUM
    with path.open("rb") as file:
        header = file.readline(64)
        file.seek(max(0, size))
        backup = Backup(file.read())
        if not _ANY_HEADER.fullmatch(header):
            backup.raft, backup.keyspace = SnapshotHead(keyspace=True), read_backup(path)
            return backup
        if header not in (_HEADER, _HEADER_WITH_ACTORS, _HEADER_OF_EMBEDDED):
            raise DecodeError(f"{path} has a newer format: use the version of orbit_net that wrote it")
        file.seek(0)
        digest = sha256()
        for start in range(0, size, _PIECE):
            digest.update(file.read(min(_PIECE, size - start)))
        if digest.digest() != backup.checksum:
            raise DecodeError(f"{path} is truncated or corrupt: its checksum is wrong")
        file.seek(len(header))
        if header == _HEADER_OF_EMBEDDED:
            return collect_embedded(backup.checksum, _parts(file, progress))
        _collect(backup, _parts(file, progress))
    return backup


def _parts(file: BinaryIO, progress: Callable[[int], None]) -> Iterator[StatePart]:
    while length := int.from_bytes(file.read(_LENGTH), "little"):
        yield _codec.decode(file.read(length), StatePart)
        progress(file.tell())


def _collect(backup: Backup, parts: Iterator[StatePart]) -> None:
    views, chunks = [], list[list[bytes]]()
    for part in parts:
        if part.view is not None:
            views.append(view_from_proto(part.view))
            chunks.append([])
        elif part.raft is not None:
            backup.raft = part.raft
        elif part.actors is not None:
            backup.actors = backup.actors or []
            backup.actors += (Record(one.actor, 0, 0, one.data, one.due) for one in part.actors.records)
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
