"""Storage on disk: one log of records, in which a checkpoint is a snapshot."""

from __future__ import annotations

import json
import logging
from collections import deque
from dataclasses import asdict, replace
from functools import partial
from threading import Lock
from typing import TYPE_CHECKING, Final

from orbit_net._base.deprecation import warn_deprecated
from orbit_net._base.public import set_module
from orbit_net._base.strict_json import read_json
from orbit_net._cluster.raft.core.membership import Membership
from orbit_net._cluster.raft.core.messages import Entry, HardState, Snapshot
from orbit_net._cluster.raft.storage.encoding import (
    decode_entries,
    decode_membership,
    encode_entries,
    encode_membership,
)
from orbit_net._cluster.raft.storage.format1 import find_originals, is_format1, read_format1
from orbit_net._cluster.raft.storage.memory import Recovered
from orbit_net._cluster.wal import LocalFiles, RecordLog
from orbit_net._cluster.wal.directory import LogDirectory
from orbit_net._cluster.wal.files import CustomSyncFiles
from orbit_net._cluster.wal.folders import RAFT, check_folder, decoding
from orbit_net._cluster.wal.migration import Migration, warn_of_unused
from orbit_net.errors import ConfigurationError, StorageDamaged, StorageError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence
    from pathlib import Path
    from random import Random

    from orbit_net._cluster.wal import Files, StoredCheckpoint


_logger: Final = logging.getLogger("orbit_net.raft")

_ADVICE: Final = (
    "The other nodes have what it had: start this one with node.replace_damaged = true (replace_damaged=True of a "
    "DurableStorage). Do not use an older copy of the directory: it lacks votes and entries, and others would lose "
    "theirs by it"
)
_MIGRATED_BATCH: Final = 256
"""Entries that a migration appends with one sync."""


@set_module("orbit_net.raft")
class DurableStorage:
    """Keeps the state of one node in ``directory``, which is made, and locked against a second process.

    It is a :class:`~orbit_net._cluster.wal.RecordLog`: what was acknowledged comes back whole, or :meth:`load` raises
    :class:`StorageDamaged` and says what to do. The first error of the disk ends the storage: after a failed sync
    nobody knows what the disk holds, so every later call raises :class:`StorageError`.

    A directory of format 1 is migrated by the first :meth:`load`; its files are kept in the subfolder ``format-1``. One
    with a newer format, or with unknown files and no log, is refused with :class:`StorageError` and left unchanged.

    With ``replace_damaged`` a damaged log is put aside (its files stay, as ``damaged-N-…``) and the node begins again:
    it gets everything from the others, and does not count until it has it. A cluster that has lost a majority of its
    logs at once has lost entries. ``files`` and ``random`` are for simulations. ``sync`` is deprecated: it is called
    with a file descriptor in place of ``fsync``.
    """

    blocking = True

    def __init__(
        self,
        directory: Path | str,
        *,
        replace_damaged: bool = False,
        files: Files | None = None,
        random: Random | None = None,
        sync: Callable[[int], None] | None = None,
    ) -> None:
        if sync is not None:
            warn_deprecated("DurableStorage(sync=)", "files=")
            if files is not None:
                raise ConfigurationError("DurableStorage takes sync or files, not both")
            files = CustomSyncFiles(sync)
        self._replace_damaged = replace_damaged
        self._files = files or LocalFiles()
        self._log = RecordLog(directory, advice=_ADVICE, files=self._files, random=random)
        self._migration = Migration(self._log.path, self._files)
        self._hard_state = HardState()
        self._places: deque[tuple[int, int]] = deque()  # batches that have entries, and the last index of each
        self._switch = Lock()  # a snapshot of this node's own may be written while others are persisted
        self.snapshot = Snapshot()
        self.syncs = 0
        """How often something was appended: entries divided by this is the batching."""

    @property
    def directory(self) -> Path:
        """Where it keeps everything."""
        return self._log.path

    def load(self) -> Recovered:
        """Read everything, cut what a crash has torn, and be ready to append. Raises :class:`StorageError`."""
        check_folder(self.directory, RAFT, self._files)
        self._migrate()
        try:
            with decoding(self.directory, RAFT):
                return self._load()
        except StorageError as error:
            self.close()
            if not (self._replace_damaged and isinstance(error, StorageDamaged)):
                raise
            return self._begin_again(error)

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
            raise StorageError(f"{path}: {error}") from error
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
        self._places.clear()
        self.syncs = 0

    def _import(self, originals: Path) -> None:
        old = read_format1(originals, self._files)
        self.persist(old.hard_state, old.snapshot, ())  # replaces whatever an interrupted attempt has written
        for start in range(0, len(old.entries), _MIGRATED_BATCH):
            self.persist(None, None, old.entries[start : start + _MIGRATED_BATCH])

    def _begin_again(self, damage: StorageDamaged) -> Recovered:
        path = self._log.path / self._log.set_aside()
        text = "%s. This node gets everything from the others; its old files are %s*: remove them when you like"
        _logger.warning(text, damage.__cause__, path)
        self._log.load()
        self._places.clear()
        # Not an empty storage, which may be given the first members of a new cluster: this one has a past.
        self.persist(HardState(newcomer=True), None, ())
        return self._recovered(Snapshot(), ())

    def _load(self) -> Recovered:
        batches = self._log.load()
        snapshot = self._read_snapshot()
        entries: list[Entry] = []
        for batch in batches:
            state, data = batch.records
            if state:
                self._hard_state = HardState(**read_json(state))
            if data:
                appended = decode_entries(data)
                if entries:
                    # A log only grows: what a leader overrode of a follower's (Raft §5.3) is still before it.
                    del entries[max(0, appended[0].index - entries[0].index) :]
                entries += appended
                self._places.append((batch.number, appended[-1].index))
        return self._recovered(snapshot, entries)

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
        for _ in pieces:  # damage is found now, and not when half of the state is replaced
            pass
        stored = self._log.stored_checkpoint
        assert stored is not None
        return Snapshot(fields["index"], fields["term"], membership, _StoredData(stored))

    def persist(self, hard_state: HardState | None, snapshot: Snapshot | None, entries: Sequence[Entry]) -> None:
        """Store what is given, and return when the disk has it; after one sync, unless there is a snapshot."""
        if hard_state is not None:
            self._hard_state = hard_state
        if snapshot is not None:
            self._store(snapshot, None)
            with self._switch:
                self._places.clear()
            hard_state = None  # the checkpoint has it
        if hard_state is None and not entries:
            return
        state = b"" if hard_state is None else json.dumps(asdict(hard_state)).encode()
        if entries:
            with self._switch:  # noted before it is there: what is compacted meanwhile must not take it along
                self._places.append((self._log.number + 1, entries[-1].index))
        self._log.append((state, encode_entries(entries)))
        self.syncs += 1

    def compact(self, snapshot: Snapshot, first: int) -> None:
        """Store the snapshot, and forget what has only entries before ``first``."""
        with self._switch:
            while self._places and self._places[0][1] < first:
                self._places.popleft()
            place = self._places[0][0] if self._places else self._log.number + 1
        self._store(snapshot, place)

    def _store(self, snapshot: Snapshot, first: int | None) -> None:
        stored = self._log.checkpoint(self._pieces(snapshot), first=first)
        with self._switch:
            if stored is not None and snapshot.index >= self.snapshot.index:
                self.snapshot = replace(snapshot, data=_StoredData(stored))

    def _pieces(self, snapshot: Snapshot) -> Iterator[bytes]:
        """Yield what a checkpoint consists of: a head, and the data of the snapshot."""
        membership = encode_membership(snapshot.membership).decode()
        head = {"index": snapshot.index, "term": snapshot.term, "membership": membership}
        yield json.dumps({**head, "state": asdict(self._hard_state)}).encode()
        yield from snapshot.data

    def close(self) -> None:
        """Close the files and let other processes in."""
        self._log.close()

    def __repr__(self) -> str:
        return f"<DurableStorage {self._log.path}, {self.syncs} syncs>"


class _StoredData:
    """The data of a snapshot in its checkpoint, behind the head."""

    def __init__(self, checkpoint: StoredCheckpoint) -> None:
        self._checkpoint = checkpoint

    def __iter__(self) -> Iterator[bytes]:
        pieces = iter(self._checkpoint)
        next(pieces)
        yield from pieces

    def __repr__(self) -> str:
        return f"<the data in {self._checkpoint!r}>"
