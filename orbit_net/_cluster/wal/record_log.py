"""A log of records: what is acknowledged is read back whole, or refused."""

from __future__ import annotations

import zlib
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from random import Random, SystemRandom
from threading import Lock
from typing import TYPE_CHECKING, Any, Final, TypeVar

from orbit_net._cluster.wal.checkpoint import CheckpointWriter, StoredCheckpoint
from orbit_net._cluster.wal.directory import LogDirectory, checkpoint_name, segment_name
from orbit_net._cluster.wal.files import LocalFiles
from orbit_net._cluster.wal.high_water_mark import HighWaterMark
from orbit_net._cluster.wal.manifest import Manifest, SegmentInfo
from orbit_net._cluster.wal.recovery import recover
from orbit_net._cluster.wal.segment import Segment
from orbit_net.errors import StorageDamaged, StorageError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence

    from orbit_net._cluster.wal.batch import Batch
    from orbit_net._cluster.wal.files import Files
    from orbit_net._cluster.wal.manifest import CheckpointInfo


T = TypeVar("T")

_SEGMENT_BYTES: Final = 4_194_304
_STATE_FACTOR: Final = 4
_LEAST_LOG: Final = 1_048_576


class RecordLog:
    """Keeps records, and a checkpoint in place of the older ones, in ``directory``, which is made.

    An append is one write and one sync. The calls block and come one at a time, :meth:`load` first; only
    :meth:`checkpoint` may run beside the others, in a thread of its own. ``random`` gives a new log its id.

    - ``log-N``: segments of 4 MiB. Each batch of records continues the checksum of the one before.
    - ``checkpoint-N``: the last checkpoint.
    - ``manifest``: names them, and the log. It is replaced whole.
    - ``mark``: how far the log was acknowledged.
    - ``lock``: keeps other processes out.

    What a crash has torn is cut at the next start. Whatever else is missing, changed, or older than the rest raises
    :class:`StorageDamaged`, whose text ends with ``advice``. The first error of the disk ends the log: after a failed
    sync nobody knows what the disk holds, so every later call raises :class:`StorageError`.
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
        self._directory = LogDirectory(Path(directory), files or LocalFiles())
        self._advice = advice
        self._random = random or SystemRandom()
        self._segment_bytes = segment_bytes
        self._failure: Exception | None = None
        self._switch = Lock()
        """Held while it changes what the log consists of."""
        self._manifest = Manifest(0, ())
        self._mark: HighWaterMark | None = None
        self._segment: Segment | None = None
        self._checkpoints = 0  # begun
        self._grown = 0  # bytes since the last of them

    # --- reading ---------------------------------------------------------------------------------

    def load(self) -> list[Batch]:
        """Return what was appended and is not forgotten, and be ready to go on. Closes the log when it raises."""
        try:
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
        # The process before may have been killed between its steps: what this one tells others has to be durable.
        directory.sync()
        self._acknowledge(durably=True)
        directory.remove(set(directory.numbered()) - self._manifest.files)
        self._checkpoints = self._manifest.checkpoint.file if self._manifest.checkpoint else 0
        self._grown = sum(len(record) for batch in batches for record in batch.records)
        return batches

    def _create(self, mark: HighWaterMark) -> None:
        """Begin a log. A crash meanwhile leaves empty files; others had a manifest once."""
        directory = self._directory
        if mark.generation or any(map(directory.size, directory.numbered())):
            raise StorageDamaged(f"{directory.path / 'manifest'} is missing, and what it named is there")
        mark.log_id = mark.log_id or self._random.randrange(1, 2**64)  # it may have got one before such a crash
        mark.raise_to(0, 0)
        mark.sync()
        first = SegmentInfo(1, 1, _seed(mark.log_id))
        directory.open(segment_name(first.file), create=True).close()
        directory.sync(parent=True)
        directory.replace("manifest", Manifest(mark.log_id, (first,)).encode())

    @property
    def path(self) -> Path:
        """The directory."""
        return self._directory.path

    @property
    def log_id(self) -> int:
        """The random number that a log has from its beginning to its end; 0 before :meth:`load`."""
        return self._manifest.log_id

    @property
    def fresh(self) -> bool:
        """Whether nothing was ever stored."""
        return self._manifest.checkpoint is None and self.number == 0

    @property
    def number(self) -> int:
        """How many batches were appended since the beginning: the number of the last one."""
        return 0 if self._segment is None else self._segment.number

    def read_checkpoint(self) -> Iterator[bytes]:
        """Yield the pieces of the last checkpoint. Raises :class:`StorageDamaged`, at the latest at its end."""
        stored = self.stored_checkpoint
        if stored is not None:
            pieces = iter(stored)
            while (piece := self._guard(lambda: next(pieces, None))) is not None:
                yield piece

    @property
    def stored_checkpoint(self) -> StoredCheckpoint | None:
        """The last checkpoint, to be read at leisure while the log goes on."""
        info = self._manifest.checkpoint
        return None if info is None else self._stored(info)

    def _stored(self, info: CheckpointInfo) -> StoredCheckpoint:
        name = checkpoint_name(info.file)
        seed = _seed(self.log_id, info.file)
        return StoredCheckpoint(partial(self._directory.open, name), info, seed, self._directory.path / name)

    # --- writing ---------------------------------------------------------------------------------

    def append(self, records: Sequence[bytes]) -> int:
        """Write records as one batch, which survives whole or not at all; return its number when the disk has it."""
        with self._switch:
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
            raise StorageError("it is closed")
        self._directory.check_lock()
        return self._segment

    def _roll(self, last: Segment) -> Segment:
        """Go on in a new segment. The manifest names it before anything is in it."""
        info = SegmentInfo(self._manifest.segments[-1].file + 1, last.number + 1, last.checksum)
        file = self._directory.open(segment_name(info.file), create=True)
        self._segment = Segment(file, 0, last.number, last.checksum)
        last.close()
        self._replace_manifest(segments=(*self._manifest.segments, info))
        return self._segment

    def _replace_manifest(self, **changes: Any) -> None:
        self._directory.sync()  # what it names has to be there when it is
        self._manifest = replace(self._manifest, generation=self._manifest.generation + 1, **changes)
        self._directory.replace("manifest", self._manifest.encode())
        # The mark is what tells an old manifest from this one: nothing may be built on it, or removed, before.
        self._acknowledge(durably=True)

    def _acknowledge(self, *, durably: bool = False) -> None:
        assert self._mark is not None
        self._mark.raise_to(self._manifest.generation, self.number)
        if durably:
            self._mark.sync()

    @property
    def checkpoint_due(self) -> bool:
        """Whether the log is several times as large as the state: then a checkpoint costs each record little."""
        info = self._manifest.checkpoint
        return self._grown >= max(_LEAST_LOG, _STATE_FACTOR * info.size if info else 0)

    def checkpoint(self, pieces: Iterable[bytes], *, first: int | None = None) -> StoredCheckpoint | None:
        """Store the whole state, in pieces, and forget the batches before ``first``: by default all until now.

        What ``pieces`` raises is raised, and nothing has changed then. Of two at a time the later one stands; None for
        the other.
        """
        with self._switch:
            first = first or self.number + 1
            self._checkpoints += 1
            number = self._checkpoints
        info = self._write_checkpoint(pieces, number)
        with self._switch:
            return self._stored(info) if self._guard(lambda: self._adopt(info, first)) else None

    def _write_checkpoint(self, pieces: Iterable[bytes], number: int) -> CheckpointInfo:
        name = checkpoint_name(number)
        file = self._guard(lambda: self._directory.open(name, create=True))
        try:
            writer = CheckpointWriter(file, number, _seed(self.log_id, number))
            for piece in pieces:
                self._guard(partial(writer.write, piece))
            return self._guard(writer.finish)
        except BaseException:
            with suppress(OSError):
                self._directory.remove([name])
            raise
        finally:
            file.close()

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
        self._directory.remove(before.files - self._manifest.files)
        return True

    # --- ends ------------------------------------------------------------------------------------

    def set_aside(self) -> str:
        """Rename the files of a damaged log, so that :meth:`load` begins another; return how their names begin now."""
        self._failure = None
        try:
            self._guard(self._directory.acquire)
            return self._guard(self._directory.set_aside)
        finally:
            self.close()

    def _guard(self, action: Callable[[], T]) -> T:
        """Run one step; after an error there is no other."""
        path = self._directory.path
        if self._failure is not None:
            raise StorageError(f"{path} failed before: {self._failure}") from self._failure
        try:
            return action()
        except StorageDamaged as error:
            self._failure = error
            raise StorageDamaged(f"{error}. {self._advice}") from error
        except (OSError, StorageError) as error:
            self._failure = error
            raise StorageError(f"{path}: {error}") from error

    def close(self) -> None:
        """Close the files and let other processes in."""
        for file in (self._segment, self._mark):
            if file is not None:
                file.close()
        self._segment = self._mark = None
        self._directory.release()

    def __repr__(self) -> str:
        return f"<RecordLog {self.path}, {self.number} batches>"


def _seed(*numbers: int) -> int:
    """Return the checksum that a file begins with: it fits no file of another log, or of another name."""
    return zlib.crc32(repr(numbers).encode())
