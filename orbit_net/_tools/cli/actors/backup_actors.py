"""Reads the actors of a backup of either kind of node one by one, without keeping them in memory."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._actors.replicated.rows import RECORD
from orbit_net._actors.state.store import Record
from orbit_net._orbit_node.keyspace.core.snapshot import unframed
from orbit_net._orbit_node.node.backup.record_file import PairFile, record_file
from orbit_net._orbit_node.stores.backend import check_format
from orbit_net._orbit_node.stores.etcd import StateKeys
from orbit_net._tools.cli.failure import CommandError
from orbit_net._transports.group.section import PieceReader, read_frames
from orbit_net._transports.transactions.replicated.rows import STATE

if TYPE_CHECKING:
    from collections.abc import Iterator

    from orbit_net.proto.orbit.node import StatePart


class BackupActors:
    """The records among the ``parts`` of a backup, including those of the runtime and tombstones.

    Attributes:
        has_store: Whether the parts so far include a state store, or a snapshot that may hold one.
        has_participants: Whether they include states of transaction participants, which are no such records.
    """

    def __init__(self, parts: Iterator[StatePart]) -> None:
        self.has_store = False
        self.has_participants = False
        self._parts = parts

    def __iter__(self) -> Iterator[Record]:
        for part in self._parts:
            self._note(part)
            if part.actors is not None:
                self.has_store = True
                yield from (Record(one.actor, 0, 0, one.data, one.due) for one in part.actors.records)
            elif part.raft is not None and not self.has_store:  # after a move, the key space has outdated records
                self.has_store = True
                yield from self._of_snapshot(is_keyspace=part.raft.keyspace)

    def _note(self, part: StatePart) -> None:
        if part.records:
            self.has_participants = True

    def _pieces(self) -> Iterator[bytes]:
        for part in self._parts:
            self._note(part)
            if part.snapshot:
                yield part.snapshot

    def _of_snapshot(self, *, is_keyspace: bool) -> Iterator[Record]:
        reader = PieceReader(self._pieces())
        rows: list[tuple[str, str]] = []
        for _ in read_frames(reader, rows.extend, lambda *receipt: None):
            for row, text in rows:
                if row.startswith(RECORD):
                    yield Record(row.removeprefix(RECORD), 0, 0, text.encode())
                elif row.startswith(STATE):
                    self.has_participants = True
            rows.clear()
        if is_keyspace:
            yield from _of_keyspace(reader.rest())


def _of_keyspace(pieces: Iterator[bytes]) -> Iterator[Record]:
    """Yield the records of the store in a key space, whose snapshot also has their earlier versions."""
    with record_file() as file:
        latest = PairFile(file)
        for part in unframed(pieces):
            latest.add(*part.keys, *part.changes)
        keys: StateKeys | None = None
        for pair in latest.starting_with():
            if keys is None or not pair.key.startswith(keys.actors):
                found = StateKeys.of_record(pair.key)
                if found is None:
                    continue
                if keys is not None:
                    raise CommandError("cannot export a key space with the state stores of several namespaces")
                keys = found
                if (mark := latest.get(keys.format)) is not None:
                    check_format("the backup's state store", mark.value.decode(errors="replace"))
            yield keys.record(pair)
