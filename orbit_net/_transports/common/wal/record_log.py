"""The write-ahead log: atomic, durable appends of record batches, with checkpoints."""

from __future__ import annotations

import zlib
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from random import Random, SystemRandom
from threading import Lock
from typing import TYPE_CHECKING, Any, Final, TypeVar

from orbit_net._transports.common.wal.batch import Batch, BrokenBatch, pack_batch, read_batch
from orbit_net._transports.common.wal.checkpoint import CheckpointWriter, StoredCheckpoint
from orbit_net._transports.common.wal.directory import LogDirectory, checkpoint_name, segment_name
from orbit_net._transports.common.wal.files import LocalFiles, with_remedy
from orbit_net._transports.common.wal.high_water_mark import HighWaterMark
from orbit_net._transports.common.wal.manifest import Manifest, SegmentInfo
from orbit_net._transports.common.wal.owner import check_owner
from orbit_net.errors import StorageCorrupted, StorageError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence

    from orbit_net._transports.common.wal.files import Files, OpenFile
    from orbit_net._transports.common.wal.manifest import CheckpointInfo


T = TypeVar("T")

_SEGMENT_BYTES: Final = 4_194_304
_STATE_FACTOR: Final = 4
_LEAST_LOG: Final = 1_048_576


class Segment:
    """The active segment file: its ``size``, and the ``number`` and running ``checksum`` of the log's last batch."""

    __slots__ = ("_file", "checksum", "number", "size")

    def __init__(self, file: OpenFile, size: int, number: int, checksum: int) -> None:
        self._file = file
        self.size = size
        self.number = number
        self.checksum = checksum

    def append(self, records: Iterable[bytes]) -> int:
        """Write and sync a batch, and return its size in bytes."""
        data, checksum = pack_batch(records, self.number + 1, self.checksum)
        self._file.write(self.size, data)
        self._file.sync()
        self.size += len(data)
        self.number += 1
        self.checksum = checksum
        return len(data)

    def close(self) -> None:
        """Close the file."""
        self._file.close()


class _Operations:
    """A context manager around each operation that changes a log's files, which postpones their closing.

    asyncio's own cancellation can make a caller close the log while a thread is stuck in a write. That write may still
    finish, so its descriptor and the directory's lock must stay valid.
    """

    def __init__(self) -> None:
        self._lock = Lock()
        self._running = 0
        self._close: Callable[[], None] | None = None

    def __enter__(self) -> None:
        with self._lock:
            self._running += 1

    def __exit__(self, *_: object) -> None:
        with self._lock:
            self._running -= 1
            if self._close is not None and not self._running:
                close, self._close = self._close, None
                close()

    def when_idle(self, close: Callable[[], None]) -> None:
        """Call ``close`` now, or on the thread of the last running operation when that ends."""
        with self:
            self._close = close


class RecordLog:
    """A write-ahead log in ``directory``, with a checkpoint that replaces its older records.

    An append is one write and one sync. Methods block and must be called one at a time, :meth:`load` first; only
    :meth:`checkpoint` may run concurrently, on another thread. ``random`` is the source of a new log's ID.

    - ``log-N``: segments of 4 MiB. Each batch continues the checksum of the previous one.
    - ``checkpoint-N``: the latest checkpoint.
    - ``manifest``: the log ID and the list of those files. It is replaced atomically.
    - ``mark``: the last acknowledged write.
    - ``lock``: excludes other processes.

    A torn final write is truncated on load. Any other missing, changed or stale file raises :class:`StorageCorrupted`,
    whose message ends with ``advice``. After the first disk error every call raises :class:`StorageError`, because the
    disk contents are unknown after a failed sync.
    """

    def __init__(
        self,
        directory: Path | str,
        *,
        advice: str,
        files: Files | None = None,
        random: Random | None = None,
        segment_bytes: int = _SEGMENT_BYTES,
    ) -> None:
        files = files or LocalFiles()
        path = Path(directory)
        if isinstance(files, LocalFiles):
            path = path.absolute()  # the program may change its working directory later
        self._directory = LogDirectory(path, files)
        self._advice = advice
        self._random = random or SystemRandom()
        self._segment_bytes = segment_bytes
        self._failure: Exception | None = None
        self._switch = Lock()
        """Held while the set of files changes."""
        self._operations = _Operations()
        self._manifest = Manifest(0, ())
        self._mark: HighWaterMark | None = None
        self._segment: Segment | None = None
        self._checkpoints = 0  # checkpoints started
        self._grown = 0  # bytes appended since the last checkpoint
        self._obsolete: set[str] = set()
        """Files that could not be removed yet, such as a checkpoint that was still being sent to a follower."""

    # --- reading ---------------------------------------------------------------------------------

    def load(self) -> list[Batch]:
        """Recover the log and return its current batches. On an error the log is closed."""
        try:
            with self._operations:
                return self._guard(self._load)
        except StorageError:
            self.close()
            raise

    def _load(self) -> list[Batch]:
        directory = self._directory
        directory.acquire()
        new = not directory.has("manifest")
        mark = directory.open("mark", create=not directory.has("mark"))
        self._mark = HighWaterMark(mark, directory.path / "mark")
        if new:
            self._create(self._mark)
        self._manifest = Manifest.decode(directory.read("manifest"), directory.path / "manifest")
        batches, self._segment = recover(directory, self._manifest, self._mark)
        if not new and self._manifest.generation > self._mark.generation:
            # The sync of its rename may have failed, and another sync alone need not write the directory again.
            directory.replace("manifest", self._manifest.encode())
        # The previous process may have died before a sync, so make everything that is now visible durable.
        directory.sync()
        self._acknowledge(durably=True)
        directory.remove(set(directory.numbered()) - self._manifest.files)
        self._checkpoints = self._manifest.checkpoint.file if self._manifest.checkpoint else 0
        self._grown = sum(len(record) for batch in batches for record in batch.records)
        return batches

    def _create(self, mark: HighWaterMark) -> None:
        """Create a new log. An interrupted creation leaves only empty files; any data implies a lost manifest."""
        directory = self._directory
        if mark.generation or any(map(directory.size, directory.numbered())):
            raise StorageCorrupted(f"{directory.path / 'manifest'} is missing, but the directory holds data of a log")
        mark.log_id = mark.log_id or self._random.randrange(1, 2**64)  # an interrupted creation may have assigned one
        mark.raise_to(0, 0)
        mark.sync()
        first = SegmentInfo(1, 1, _seed(mark.log_id))
        directory.open(segment_name(first.file), create=True).close()
        directory.sync(parent=True)
        directory.replace("manifest", Manifest(mark.log_id, (first,)).encode())

    @property
    def path(self) -> Path:
        """The log's directory."""
        return self._directory.path

    @property
    def log_id(self) -> int:
        """The log's random, permanent ID, or 0 before :meth:`load`."""
        return self._manifest.log_id

    def check_owner(self, node: str, *, is_empty: bool, may_adopt: bool = True) -> None:
        """Refuse the loaded log if it is another node's, or mark it as that of ``node``. See :mod:`.owner`."""
        check_owner(self._directory, self.log_id, node, is_empty=is_empty, may_adopt=may_adopt)

    @property
    def directory(self) -> LogDirectory:
        """The log's directory, for small files whose names start with a dot."""
        return self._directory

    @property
    def fresh(self) -> bool:
        """Whether nothing was ever stored."""
        return self._manifest.checkpoint is None and self.number == 0

    @property
    def number(self) -> int:
        """The number of the last batch, which is the count of all appends."""
        return 0 if self._segment is None else self._segment.number

    def read_checkpoint(self) -> Iterator[bytes]:
        """Yield the chunks of the latest checkpoint. Raises :class:`StorageCorrupted` during the iteration."""
        stored = self.stored_checkpoint
        if stored is not None:
            pieces = iter(stored)
            while (piece := self._guard(lambda: next(pieces, None))) is not None:
                yield piece

    @property
    def stored_checkpoint(self) -> StoredCheckpoint | None:
        """The latest checkpoint, which can be read while the log is in use, or None."""
        info = self._manifest.checkpoint
        return None if info is None else self._stored(info)

    def _stored(self, info: CheckpointInfo) -> StoredCheckpoint:
        name = checkpoint_name(info.file)
        seed = _seed(self.log_id, info.file)
        return StoredCheckpoint(partial(self._directory.open, name), info, seed, self._directory.path / name)

    # --- writing ---------------------------------------------------------------------------------

    def append(self, records: Sequence[bytes]) -> int:
        """Append the records as one atomic batch, and return its number once it is durable."""
        with self._operations, self._switch:
            return self._guard(lambda: self._append(records))

    def _append(self, records: Sequence[bytes]) -> int:
        segment = self._open_segment()
        if segment.size >= self._segment_bytes:
            segment = self._roll(segment)
        self._grown += segment.append(records)
        self._acknowledge()
        return segment.number

    def _open_segment(self) -> Segment:
        if self._segment is None:
            raise StorageError("the write-ahead log is closed")
        self._directory.check_lock()
        return self._segment

    def _roll(self, last: Segment) -> Segment:
        """Start a new segment. It is added to the manifest before anything is written to it."""
        info = SegmentInfo(self._manifest.segments[-1].file + 1, last.number + 1, last.checksum)
        file = self._directory.open(segment_name(info.file), create=True)
        self._segment = Segment(file, 0, last.number, last.checksum)
        last.close()
        self._replace_manifest(segments=(*self._manifest.segments, info))
        return self._segment

    def _replace_manifest(self, **changes: Any) -> None:
        self._directory.sync()  # the files that it lists must be durable first
        self._manifest = replace(self._manifest, generation=self._manifest.generation + 1, **changes)
        self._directory.replace("manifest", self._manifest.encode())
        # Only the mark detects a stale manifest, so sync it before anything depends on the new one.
        self._acknowledge(durably=True)

    def _acknowledge(self, *, durably: bool = False) -> None:
        assert self._mark is not None
        self._mark.raise_to(self._manifest.generation, self.number)
        if durably:
            self._mark.sync()

    @property
    def checkpoint_due(self) -> bool:
        """Whether the log is several times larger than the state, so that a checkpoint's cost is amortised."""
        info = self._manifest.checkpoint
        return self._grown >= max(_LEAST_LOG, _STATE_FACTOR * info.size if info else 0)

    def checkpoint(self, pieces: Iterable[bytes], *, first: int | None = None) -> StoredCheckpoint | None:
        """Store the complete state from ``pieces``, and discard the batches before ``first`` (by default all).

        If ``pieces`` raises, nothing changes. Of two concurrent checkpoints the later one wins, and the other returns
        None.
        """
        with self._switch:
            first = first or self.number + 1
            self._checkpoints += 1
            number = self._checkpoints
        with self._operations:
            info = self._write_checkpoint(pieces, number)
            with self._switch:
                return self._stored(info) if self._guard(lambda: self._adopt(info, first)) else None

    def _write_checkpoint(self, pieces: Iterable[bytes], number: int) -> CheckpointInfo:
        name = checkpoint_name(number)
        file = self._guard(lambda: self._directory.open(name, create=True))
        try:
            with closing(file):
                writer = CheckpointWriter(file, number, _seed(self.log_id, number))
                for piece in pieces:
                    self._guard(partial(writer.write, piece))
                return self._guard(writer.finish)
        except BaseException:
            with suppress(OSError):
                self._directory.remove([name])
            raise

    def _adopt(self, info: CheckpointInfo, first: int) -> bool:
        self._open_segment()
        before = self._manifest
        if before.checkpoint is not None and before.checkpoint.file > info.file:
            self._directory.remove([checkpoint_name(info.file)])
            return False
        first = max(first, before.first)
        segments = before.segments
        while len(segments) > 1 and segments[1].first <= first:
            segments = segments[1:]
        self._replace_manifest(segments=segments, first=first, checkpoint=info)
        self._grown = 0
        obsolete = {*before.files, *filter(self._directory.has, self._obsolete)} - self._manifest.files
        self._obsolete = self._directory.remove(obsolete)
        return True

    # --- failure and closing ---------------------------------------------------------------------

    def set_aside(self) -> str:
        """Rename the files of a damaged log so that :meth:`load` starts a new one, and return their prefix."""
        self._failure = None
        try:
            self._guard(self._directory.acquire)
            return self._guard(self._directory.set_aside)
        finally:
            self.close()

    def _guard(self, action: Callable[[], T]) -> T:
        """Run an operation, unless an earlier one has failed."""
        path = self._directory.path
        if self._failure is not None:
            reason = with_remedy(self._failure)
            raise StorageError(f"{path} is unusable after an earlier error: {reason}") from self._failure
        try:
            return action()
        except StorageCorrupted as error:
            self._failure = error
            raise StorageCorrupted(f"{error}. {self._advice}") from error
        except (OSError, StorageError) as error:
            self._failure = error
            raise StorageError(f"{path}: {with_remedy(error)}") from error

    def close(self) -> None:
        """Close the files and release the lock. If another thread is writing, that thread does so afterwards."""
        self._operations.when_idle(self._close)

    def _close(self) -> None:
        for file in (self._segment, self._mark):
            if file is not None:
                file.close()
        self._segment = self._mark = None
        self._directory.release()

    def __repr__(self) -> str:
        return f"<RecordLog {self.path}, {self.number} batches>"


def _seed(*numbers: int) -> int:
    """Return a file's initial checksum, which ties the file to its log and its name."""
    return zlib.crc32(repr(numbers).encode())


def recover(directory: LogDirectory, manifest: Manifest, mark: HighWaterMark) -> tuple[list[Batch], Segment]:
    """Return the current batches and the segment to append to. Raises :class:`StorageCorrupted`."""
    _check_files(directory, manifest, mark)
    batches: list[Batch] = []
    last = manifest.segments[-1]
    number, checksum, size = manifest.segments[0].first - 1, manifest.segments[0].checksum, 0
    data, synced = b"", 0
    for info in manifest.segments:
        path = directory.path / segment_name(info.file)
        if (info.first, info.checksum) != (number + 1, checksum):
            raise StorageCorrupted(
                f"the log segment {path} starts with write {info.first}, but the previous segment ends with {number}"
            )
        data, size = directory.read(path.name), 0
        synced = 0  # the end of this segment's last batch that is known to be durable
        while size < len(data):
            batch = read_batch(data, size, number + 1, checksum)
            if isinstance(batch, BrokenBatch):
                if batch.torn and info is last:
                    break
                raise StorageCorrupted(f"{path} is damaged at byte {size} of {len(data)}: {batch.reason}")
            batches.append(batch)
            number, checksum, size = batch.number, batch.checksum, batch.end
            if number <= mark.number:
                synced = size
    if number < mark.number:
        raise StorageCorrupted(
            f"the log in {directory.path} ends with write {number}, but {mark.number} were acknowledged"
        )
    file = directory.open(segment_name(last.file))
    file.truncate(size)
    # After a failed sync, Linux keeps the pages in its cache but marks them clean, and no later sync writes them. The
    # mark is raised only after a successful sync, so write again what follows it. The mark may lag behind acknowledged
    # writes, so they cannot be truncated instead. Earlier segments were synced before the next one was started.
    if synced < size:
        file.write(synced, data[synced:size])
    # Sync what a killed process may have left unsynced. The truncation must be durable too, or a crash in the next
    # write could leave old bytes after new ones.
    file.sync()
    return [batch for batch in batches if batch.number >= manifest.first], Segment(file, size, number, checksum)


def _check_files(directory: LogDirectory, manifest: Manifest, mark: HighWaterMark) -> None:
    """Raise :class:`StorageCorrupted` if the files are from different logs or different points in time."""
    path = directory.path
    if mark.log_id != manifest.log_id:
        raise StorageCorrupted(f"{path / 'mark'} and {path / 'manifest'} belong to different logs")
    if mark.generation > manifest.generation:
        raise StorageCorrupted(
            f"{path / 'manifest'} is an old copy: it has generation {manifest.generation}, expected {mark.generation}"
        )
    there = directory.numbered()
    for name in sorted(manifest.files.difference(there)):
        raise StorageCorrupted(f"{path / name} is missing")
    # A segment is listed in the manifest before it is written. (Checkpoint names sort before segment names.)
    for name in there:
        if name > segment_name(manifest.segments[-1].file) and directory.size(name):
            raise StorageCorrupted(f"{path / name} is newer than {path / 'manifest'}")
