"""Durable transaction logs: an in-memory log whose records are also written to a write-ahead log."""

from __future__ import annotations

import os
from dataclasses import dataclass, replace
from functools import partial
from itertools import islice
from random import SystemRandom
from threading import Lock
from typing import TYPE_CHECKING, Any, Final, Protocol

from orbit_net._base.public import set_module
from orbit_net._transports.common.wal import LocalFiles, RecordLog
from orbit_net._transports.common.wal.folders import TRANSACTION_LOG, check_folder, decoding, names_in
from orbit_net._transports.common.wal.migration import Migration, warn_of_unused
from orbit_net._transports.transactions.core.commits import first_number
from orbit_net._transports.transactions.core.records import DecisionRecord, Finished, KeptRecord, Opened
from orbit_net._transports.transactions.storage.encoding import decode_record, encode_record
from orbit_net._transports.transactions.storage.format1 import (
    DECISION_TABLES,
    VOTE_TABLES,
    database_files,
    read_format1,
)
from orbit_net._transports.transactions.storage.log import MemoryLog, MemoryVoteLog
from orbit_net._transports.transactions.storage.marks import check_not_moving
from orbit_net._transports.transactions.storage.runs import add_run
from orbit_net.errors import StorageError

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence
    from pathlib import Path
    from random import Random
    from types import UnionType

    from orbit_net._transports.common.wal import Files
    from orbit_net._transports.transactions.core.records import Stored, StoredDecisions, VoteRecord
    from orbit_net._transports.transactions.storage.encoding import AnyRecord
    from orbit_net._transports.transactions.storage.format1 import Tables
    from orbit_net.model import NodeId


_PIECE: Final = 64
"""Checkpoint records encoded per chunk. Encoding holds the GIL, so this bounds event loop stalls to about 0.3 ms."""

_LEAST_REMOVED: Final = 5_000
"""Removed states that justify a checkpoint, which also writes the history of as many commits."""

_DECISIONS_LOST: Final = (
    "Do not restore an older copy, which could reverse commit decisions: move the directory away and start with a new "
    "one. Participants that are in doubt will log a warning; finish their transactions with resolve_lost(), "
    "or on an OrbitNode with 'orbit-net tx resolve'"
)
_VOTES_LOST: Final = (
    "Only this directory has the states of its actors, and an older copy lacks what was committed since. Move the "
    "directory away: an OrbitNode then rejects its shards until 'orbit-net members accept-loss' or a restore of the "
    "cluster. A TransactionNode alone would start from the initial states: restore the directories of all nodes from "
    "one backup, or reconcile its actors by hand"
)


@dataclass(frozen=True, slots=True)
class _Kind:
    """What differs between decision logs and vote logs. ``name`` is that of its folder in a transaction folder."""

    name: str
    records: UnionType
    tables: Tables
    advice: str

    def directory_for(self, database: Path) -> Path:
        """Return the directory of the log that replaces a database of format 1."""
        return database.with_name(self.name if database.name == f"{self.name}.db" else f"{database.name}.d")

    def is_database(self, path: Path) -> bool:
        """Return whether a path is that of a database of format 1, before or after its migration. Blocks."""
        if os.path.isdir(path) or not path.name:
            return False
        has_files = any(os.path.isfile(path.with_name(name)) for name in database_files(path))
        return has_files or os.path.isdir(self.directory_for(path))


_DECISIONS: Final = _Kind("decisions", DecisionRecord, DECISION_TABLES, _DECISIONS_LOST)
_VOTES: Final = _Kind("votes", KeptRecord, VOTE_TABLES, _VOTES_LOST)


class _Content(Protocol):
    """The in-memory contents of a log."""

    def write(self, records: Any) -> None: ...

    def records(self) -> Iterable[AnyRecord]: ...


class _Decisions(MemoryLog):
    """The contents of a decision log on disk, whose checkpoints keep the recent commits (see :mod:`.core.commits`).

    A checkpoint has a ``Finished`` record for each commit from the horizon on, so the lowest of them is the horizon
    when it is read. A checkpoint without such records has its horizon at the next opening.
    """

    def records(self) -> Iterable[DecisionRecord]:
        horizon = self._commits.horizon
        commits = [Finished(each) for each in self._commits.ids() if each.log_id and each.number >= horizon]
        return (*super().records(), *commits)

    def end_checkpoint(self) -> None:
        """Set the horizon, after the records of a checkpoint and no others have been replayed."""
        commits = self._commits.ids()
        self._commits.raise_horizon(commits[0].number if commits else first_number(self._opened + 1))

    def _replay_opening(self, times: int) -> None:
        self._opened = times


class Votes(MemoryVoteLog):
    """The contents of a vote log on disk, which count the states that its files still hold after their removal."""

    def __init__(self) -> None:
        super().__init__()
        self._most_states = 0

    def write(self, records: Sequence[KeptRecord]) -> None:
        super().write(records)
        self._most_states = max(self._most_states, len(self._states))

    def checkpoint(self) -> None:
        """Note that a checkpoint discards the removed states."""
        self._most_states = len(self._states)

    @property
    def has_shrunk(self) -> bool:
        """Whether most states have been removed since the last checkpoint, so that another one is cheap."""
        return self._most_states >= 2 * len(self._states) + _LEAST_REMOVED


class _DiskRecords:
    """Writes records both to ``content`` and to a write-ahead log, from which it recovers them."""

    blocking = True

    def __init__(
        self, content: _Content, directory: Path | str, kind: _Kind, files: Files | None, random: Random | None
    ) -> None:
        self.writes = 0
        self._content = content
        self._kind = kind
        self._files = files or LocalFiles()
        self._log_in = partial(RecordLog, advice=kind.advice, files=self._files, random=random)
        self._log = self._log_in(directory)
        path = self._log.path
        # The database of format 1 that this log replaces.
        self._database = path.with_suffix(".db") if path.name == kind.name else None
        self._is_migrated = False
        self._lock = Lock()  # a checkpoint must see the contents between two batches
        self._owner: str | None = None
        self._is_adoption_due = False

    def _read(self) -> None:
        """Recover the contents. Raises :class:`StorageError`, or :class:`StorageCorrupted` for corruption."""
        if self._kind.is_database(self._log.path):
            self._database = self._log.path
            self._log = self._log_in(self._kind.directory_for(self._database))
        check_folder(self._log.path, TRANSACTION_LOG, self._files)
        batches = self._log.load()
        try:
            self._check_usable()
            with decoding(self._log.path, TRANSACTION_LOG):
                for piece in self._log.read_checkpoint():
                    self._replay(piece.splitlines())
                if self._log.stored_checkpoint is not None:
                    self._end_checkpoint()
                for batch in batches:
                    self._replay(batch.records)
            self._migrate()
            self._check_owner()
        except BaseException:
            self.close()
            raise

    def _check_owner(self) -> None:
        """Refuse another node's log. Only a write adopts an unmarked one, so a wrong name at a start is harmless."""
        if self._owner is not None:
            is_empty = all(isinstance(record, Opened) for record in self._content.records())
            self._log.check_owner(self._owner, is_empty=is_empty, may_adopt=False)
            self._is_adoption_due = not is_empty

    def _adopt(self) -> None:
        assert self._owner is not None
        self._log.check_owner(self._owner, is_empty=False)
        self._is_adoption_due = False

    def _check_usable(self) -> None:
        """Raise :class:`StorageError` if the log, which is now locked, must not be used."""
        check_not_moving(self._log.path)

    def _end_checkpoint(self) -> None:
        """Do nothing. It is called between the replay of a checkpoint and that of the later records."""

    def _replay(self, lines: Iterable[bytes]) -> None:
        records = [decode_record(line) for line in lines]
        if not all(isinstance(record, self._kind.records) for record in records):
            raise TypeError(f"it is not a log of {self._kind.name}")
        self._content.write(records)

    def _migrate(self) -> None:
        """Add the content of the log's database of format 1, or finish a migration that was interrupted."""
        migration, database = Migration(self._log.path, self._files), self._database
        if database is None:
            if migration.started:
                raise StorageError(
                    f"the transaction log {self._log.path} has an unfinished migration from SQLite: open it by the "
                    "path that started it"
                )
            return

        def find() -> list[str]:
            return [name for name in database_files(database) if name in names_in(database.parent, self._files)]

        def read(folder: Path) -> list[AnyRecord]:
            return read_format1(folder / database.name, self._kind.tables)

        def write(folder: Path) -> None:
            self._content.write(read(folder))
            self.checkpoint()

        # Decisions of two logs can be merged. States cannot: the newer ones did not start from the older ones.
        if self._kind is _VOTES and any(self._content.records()) and not migration.started:
            if find():
                warn_of_unused(database, self._log.path)
            return
        migration.move(database.parent, find, read)
        self._is_migrated = migration.convert(write)

    def _write(self, records: Sequence[AnyRecord]) -> None:
        self.writes += 1
        if self._is_adoption_due:
            self._adopt()
        with self._lock:
            self._log.append([encode_record(record) for record in records])
            self._content.write(records)

    def belong_to(self, node_id: NodeId) -> None:
        """Have :meth:`load` raise :class:`ConfigurationError` for another node's log. A node calls this itself."""
        self._owner = str(node_id)

    @property
    def directory(self) -> Path | None:
        """The log's directory, or None in a simulated file system."""
        return self._log.path if isinstance(self._files, LocalFiles) else None

    @property
    def log_id(self) -> int:
        """The random ID that the log got when it was created; 0 before ``load()``."""
        return self._log.log_id

    @property
    def checkpoint_due(self) -> bool:
        """Whether the log is several times larger than its contents, so that a checkpoint's cost is amortised."""
        return self._log.checkpoint_due

    def checkpoint(self) -> None:
        """Write a checkpoint and discard the records that it covers. Another thread may write meanwhile.

        Raises :class:`StorageError`.
        """
        with self._lock:
            records, first = iter(self._content.records()), self._log.number + 1
        self._log.checkpoint(_pieces(records), first=first)

    def close(self) -> None:
        """Close the files and release the directory lock."""
        self._log.close()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._log.path}, {self.writes} writes>"


def _pieces(records: Iterator[AnyRecord]) -> Iterator[bytes]:
    while piece := b"\n".join(map(encode_record, islice(records, _PIECE))):
        yield piece


@set_module("orbit_net.transactions")
class DiskLog(_DiskRecords):
    """A two-phase commit coordinator's log on disk.

    It keeps each commit decision until all participants acknowledge it, and the IDs of the last 1,000 commits.

    Acknowledged writes are recovered, or :meth:`load` raises :class:`StorageCorrupted` with a remedy. ``writes`` counts
    the appended batches of records, each of which takes one ``fsync``. ``files`` and ``random`` are for simulations.

    If ``directory`` is called ``decisions``, :meth:`load` migrates an SQLite log ``decisions.db`` beside it, and keeps
    that file in the subfolder ``format-1``. ``directory`` may also be the path of an SQLite log, before or after its
    migration. The log of ``shop.db`` is then in ``shop.db.d``, and that of ``decisions.db`` in ``decisions``.

    A directory with a newer format, or with unknown files and no log, is rejected with :class:`StorageError`.
    """

    def __init__(self, directory: Path | str, *, files: Files | None = None, random: Random | None = None) -> None:
        self._decisions = _Decisions(random=random)
        self._random = random or SystemRandom()
        super().__init__(self._decisions, directory, _DECISIONS, files, random)

    def _end_checkpoint(self) -> None:
        self._decisions.end_checkpoint()

    def load(self) -> StoredDecisions:
        """Open the coordinator's log, creating its directory if needed, and return the stored commit decisions.

        Raises :class:`StorageError` if the log cannot be read.
        """
        self._read()
        self._decisions.log_id = self._log.log_id
        stored = self._decisions.load()
        # In this order, every opening has its run. Both are durable before any of its numbers is issued.
        try:
            runs = add_run(self._log.directory, stored.log_id, stored.opened, self._random.randrange(1, 2**64))
            self._log.append([encode_record(Opened(stored.opened))])
        except BaseException:
            self.close()
            raise
        return replace(stored, history=replace(stored.history, is_migrated=self._is_migrated, runs=runs))

    def write(self, records: Sequence[DecisionRecord]) -> None:
        """Append a two-phase commit coordinator's log records, such as commit decisions, to the log on disk.

        Returns once they are durable. Raises :class:`StorageError` if the write fails.
        """
        self._write(records)


@set_module("orbit_net.transactions")
class DiskVoteLog(_DiskRecords):
    """The on-disk log of a node's two-phase commit participants: in-doubt votes, actor states and recent commits.

    A commit is one atomic record. All states are also kept in memory. If ``directory`` is called ``votes``, an SQLite
    log ``votes.db`` beside it is migrated. Otherwise it behaves like :class:`DiskLog`.
    """

    _content_class = Votes

    def __init__(self, directory: Path | str, *, files: Files | None = None, random: Random | None = None) -> None:
        self._votes = self._content_class()
        super().__init__(self._votes, directory, _VOTES, files, random)

    @property
    def checkpoint_due(self) -> bool:
        """Whether the log is several times larger than its contents, because it has grown or they have shrunk."""
        return self._log.checkpoint_due or self._votes.has_shrunk

    def checkpoint(self) -> None:
        """Write a checkpoint and discard the records that it covers. Raises :class:`StorageError`."""
        self._votes.checkpoint()
        super().checkpoint()

    def load(self) -> Stored:
        """Open the participants' log, creating its directory if needed, and return its votes and actor states.

        Raises :class:`StorageError` if the log cannot be read.
        """
        self._read()
        return self._votes.load()

    def write(self, records: Sequence[VoteRecord]) -> None:
        """Append two-phase commit participants' log records (yes votes, commits, aborts) to the log on disk.

        Returns once they are durable. Raises :class:`StorageError` if the write fails.
        """
        self._write(records)


def is_built_in(log: object) -> bool:
    """Return whether a log is a disk log on the local file system, which runs no code of the application."""
    return type(log) in (DiskLog, DiskVoteLog) and type(getattr(log, "_files", None)) is LocalFiles


def local_directory(log: object) -> Path | None:
    """Return the directory of a vote log on the local file system, or None for any other log."""
    return log.directory if isinstance(log, DiskVoteLog) else None
