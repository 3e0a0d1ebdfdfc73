"""Durable Raft storage on a write-ahead log, whose checkpoints hold the snapshots."""

from __future__ import annotations

import json
import logging
from collections import deque
from dataclasses import asdict, replace
from functools import partial
from itertools import islice
from threading import Lock
from typing import TYPE_CHECKING, Final

from orbit_net._base.public import set_module
from orbit_net._base.strict_json import read_json
from orbit_net._transports.common.wal import LocalFiles, RecordLog
from orbit_net._transports.common.wal.directory import LogDirectory
from orbit_net._transports.common.wal.files import with_remedy
from orbit_net._transports.common.wal.folders import RAFT, check_folder, decoding
from orbit_net._transports.common.wal.migration import Migration, warn_of_unused
from orbit_net._transports.raft.core.membership import Membership
from orbit_net._transports.raft.core.messages import Entry, HardState, Snapshot
from orbit_net._transports.raft.storage.conflict import read_conflict, write_conflict
from orbit_net._transports.raft.storage.encoding import (
    decode_entries,
    decode_membership,
    encode_entries,
    snapshot_membership_field,
)
from orbit_net._transports.raft.storage.format1 import find_originals, is_format1, read_format1
from orbit_net._transports.raft.storage.gaps import check_no_gap
from orbit_net._transports.raft.storage.memory import Recovered
from orbit_net._transports.raft.storage.outcomes import discard_outcomes, read_outcomes, write_outcomes
from orbit_net.errors import StorageCorrupted, StorageError

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from pathlib import Path
    from random import Random

    from orbit_net._transports.common.wal import Files, StoredCheckpoint
    from orbit_net._transports.raft.core.outcome_history import OutcomeRecord
    from orbit_net._transports.raft.core.outcomes import Conflict


_logger: Final = logging.getLogger("orbit_net.raft")

_ADVICE: Final = (
    "To recover it from the other nodes, start this node with node.replace_damaged = true and all members in [peers] "
    "(or with DurableStorage's replace_damaged=True and cluster_nodes=[]). For an EmbeddedNode, remove the folder raft "
    "in its data. Do not restore an older copy of the directory: it lacks votes and entries, which can make the "
    "cluster lose committed data"
)
_MIGRATED_BATCH: Final = 256
"""Entries that a migration appends with one sync."""


@set_module("orbit_net.raft")
class DurableStorage:
    """Raft storage in a write-ahead log on disk.

    Acknowledged data is recovered completely, or :meth:`load` raises :class:`StorageCorrupted` with a remedy. After the
    first disk error every call raises :class:`StorageError`, because the disk contents are unknown after a failed sync.

    The first :meth:`load` migrates a directory in the first release's storage format (format 1) and keeps its files in
    the subfolder ``format-1``. A directory with a newer format, or with unknown files and no log, is rejected with
    :class:`StorageError` and left unchanged.

    Args:
        directory: The data directory. It is created if missing and locked against other processes.
        replace_damaged: Rename a corrupt log to ``damaged-N-…`` and start empty. The node then catches up from the
            others and does not count towards quorums until it has. If a majority does this at the same time, entries
            are lost.
        files: The file system interface, for simulations.
        random: Source of the log ID, for simulations.
    """

    blocking = True

    def __init__(
        self,
        directory: Path | str,
        *,
        replace_damaged: bool = False,
        files: Files | None = None,
        random: Random | None = None,
    ) -> None:
        self._replace_damaged = replace_damaged
        self._files = files or LocalFiles()
        self._log = RecordLog(directory, advice=_ADVICE, files=self._files, random=random)
        self._migration = Migration(self._log.path, self._files)
        self._hard_state = HardState()
        self._outcomes: OutcomeRecord | None = None
        self._batches: deque[tuple[int, int]] = deque()  # batch number and last index of each batch with entries
        self._switch = Lock()  # compaction runs concurrently with persist()
        self.snapshot = Snapshot()
        self.syncs = 0
        """The number of appends, each with one sync. Entries divided by this is the mean batch size."""

    @property
    def directory(self) -> Path:
        """The data directory."""
        return self._log.path

    def load(self) -> Recovered:
        """Recover the stored state, discarding a torn final write. Raises :class:`StorageError`."""
        check_folder(self.directory, RAFT, self._files)
        self._migrate()
        try:
            with decoding(self.directory, RAFT):
                return self._load()
        except StorageError as error:
            self.close()
            if not (self._replace_damaged and isinstance(error, StorageCorrupted)):
                raise
            return self._replace_damaged_log(error)

    def check_owner(self, node: str, *, is_empty: bool, is_member: bool) -> None:
        """Raise :class:`ConfigurationError` if the loaded log is another node's. Raft calls this before it writes.

        ``node`` becomes the owner of a log that ``is_empty``, and of one without an owner if it ``is_member`` there.
        """
        self._log.check_owner(node, is_empty=is_empty, may_adopt=is_member)

    def _read_conflict(self) -> Conflict | None:
        """Return the conflict that has stopped an earlier run on the loaded log. Raft calls this at its start."""
        return read_conflict(self._log.directory, self._log.log_id)

    def _write_conflict(self, conflict: Conflict) -> None:
        """Store the conflict at which the node stops."""
        write_conflict(self._log.directory, self._log.log_id, conflict)

    def _read_outcomes(self) -> OutcomeRecord | None:
        """Return the outcomes of ``apply`` in the earlier runs on the loaded log. Raft calls this at its start."""
        return self._outcomes

    def _write_outcomes(self, record: OutcomeRecord) -> None:
        """Replace the stored outcomes."""
        write_outcomes(self._log.directory, self._log.log_id, record)

    def _migrate(self) -> None:
        """Convert a directory of format 1, or finish a conversion that was interrupted."""
        path, files = self.directory, self._files
        try:
            if not self._migration.started and not is_format1(path, files):
                for name in sorted({"snapshot", "state"}.intersection(find_originals(path, files))):
                    warn_of_unused(path / name, path)
                return
            # Both formats use the same names for segments, so the originals have to go before the log is opened.
            directory = LogDirectory(path, files)
            directory.acquire()  # format 1 has the same lock
        except (OSError, StorageError) as error:
            raise StorageError(f"{path}: {with_remedy(error)}") from error
        try:
            if self._migration.started or is_format1(path, files):  # another process may have had the lock meanwhile
                self._migration.move(path, partial(find_originals, path, files), partial(read_format1, files=files))
        finally:
            directory.release()
        try:
            self._log.load()
            self._migration.convert(self._import)
        finally:
            self.close()
        self._batches.clear()
        self.syncs = 0

    def _import(self, originals: Path) -> None:
        old = read_format1(originals, self._files)
        self.persist(old.hard_state, old.snapshot, ())  # replaces whatever an interrupted attempt has written
        for start in range(0, len(old.entries), _MIGRATED_BATCH):
            self.persist(None, None, old.entries[start : start + _MIGRATED_BATCH])

    def _replace_damaged_log(self, damage: StorageCorrupted) -> Recovered:
        path = self._log.path / self._log.set_aside()
        text = "%s. This node will catch up from the others; its old files, %s*, can be deleted"
        _logger.warning(text, damage.__cause__, path)
        self._log.load()
        self._load_outcomes()
        self._batches.clear()
        # Mark the storage as used, so that it cannot bootstrap a new cluster.
        self.persist(HardState(newcomer=True), None, ())
        return self._recovered(Snapshot(), ())

    def _load(self) -> Recovered:
        batches = self._log.load()
        self._load_outcomes()
        snapshot = self._read_snapshot()
        entries: list[Entry] = []
        for batch in batches:
            state, data = batch.records
            if state:
                self._hard_state = HardState(**read_json(state))
            if data:
                appended = decode_entries(data)
                if entries:
                    # The file is append-only, so entries that a leader overwrote (Raft §5.3) are still in it.
                    del entries[max(0, appended[0].index - entries[0].index) :]
                entries += appended
                self._batches.append((batch.number, appended[-1].index))
        stored = self._recovered(snapshot, entries)
        if snapshot.index:  # a program that uses the storage without a node may start its entries at any index
            check_no_gap(stored, where=self.directory, advice=_ADVICE)
        return stored

    def _load_outcomes(self) -> None:
        if self._log.fresh:  # the file of an earlier log may be damaged
            discard_outcomes(self._log.directory)
        self._outcomes = read_outcomes(self._log.directory, self._log.log_id)

    def _recovered(self, snapshot: Snapshot, entries: Sequence[Entry]) -> Recovered:
        self.snapshot = snapshot
        return Recovered(self._hard_state, snapshot, tuple(entries), self._log.fresh, self._log.log_id)

    def _read_snapshot(self) -> Snapshot:
        pieces = self._log.read_checkpoint()
        head = next(pieces, None)
        if head is None:
            return Snapshot()
        fields = read_json(head)
        self._hard_state = HardState(**fields["state"])
        membership = decode_membership(fields["membership"].encode()) or Membership()
        for _ in pieces:  # detect corruption now, not halfway through a restore
            pass
        stored = self._log.stored_checkpoint
        assert stored is not None
        return Snapshot(fields["index"], fields["term"], membership, _StoredData(stored))

    def persist(self, hard_state: HardState | None, snapshot: Snapshot | None, entries: Sequence[Entry]) -> None:
        """Write Raft's term and vote, a snapshot and log entries to disk, and return once they are durable.

        Without a snapshot, this takes one ``fsync``.
        """
        if hard_state is not None:
            self._hard_state = hard_state
        if snapshot is not None:
            self._store(snapshot, None)
            with self._switch:
                self._batches.clear()
            hard_state = None  # the checkpoint includes it
        if hard_state is None and not entries:
            return
        state = b"" if hard_state is None else json.dumps(asdict(hard_state)).encode()
        if entries:
            with self._switch:  # recorded first, so that a concurrent compaction keeps this batch
                self._batches.append((self._log.number + 1, entries[-1].index))
        self._log.append((state, encode_entries(entries)))
        self.syncs += 1

    def compact(self, snapshot: Snapshot, first: int) -> None:
        """Store a Raft snapshot, and discard the log writes that hold only entries before index ``first``."""
        with self._switch:
            while self._batches and self._batches[0][1] < first:
                self._batches.popleft()
            place = self._batches[0][0] if self._batches else self._log.number + 1
        self._store(snapshot, place)

    def _store(self, snapshot: Snapshot, first: int | None) -> None:
        stored = self._log.checkpoint(self._pieces(snapshot), first=first)
        with self._switch:
            if stored is not None and snapshot.index >= self.snapshot.index:
                self.snapshot = replace(snapshot, data=_StoredData(stored))

    def _pieces(self, snapshot: Snapshot) -> Iterator[bytes]:
        """Yield the records of a checkpoint: a JSON header, then the snapshot data."""
        pieces = iter(snapshot.data)
        first = list(islice(pieces, 1))
        membership = snapshot_membership_field(snapshot.membership, b"".join(first)).decode()
        head = {"index": snapshot.index, "term": snapshot.term, "membership": membership}
        yield json.dumps({**head, "state": asdict(self._hard_state)}).encode()
        yield from first
        yield from pieces

    def close(self) -> None:
        """Close the files and release the directory lock."""
        self._log.close()

    def __repr__(self) -> str:
        return f"<DurableStorage {self._log.path}, {self.syncs} syncs>"


class _StoredData:
    """The data of a stored snapshot: the records of its checkpoint after the header."""

    def __init__(self, checkpoint: StoredCheckpoint) -> None:
        self._checkpoint = checkpoint

    def __iter__(self) -> Iterator[bytes]:
        pieces = iter(self._checkpoint)
        next(pieces)
        yield from pieces

    def __repr__(self) -> str:
        return f"<the data in {self._checkpoint!r}>"
