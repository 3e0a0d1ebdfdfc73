"""WAL checkpoint files, which hold a complete state and are written and read in chunks."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit_net._transports.common.wal.batch import HEAD_BYTES, BrokenBatch, pack_batch, read_batch, whole_size
from orbit_net._transports.common.wal.files import with_remedy
from orbit_net._transports.common.wal.manifest import CheckpointInfo
from orbit_net.errors import StorageCorrupted, StorageError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

    from orbit_net._transports.common.wal.files import OpenFile


_SYNC_BYTES: Final = 1_048_576


class CheckpointWriter:
    """Writes a checkpoint to an empty file, each chunk as a batch of one record.

    It syncs every megabyte, because a large unsynced backlog would delay the log's appends.
    """

    def __init__(self, file: OpenFile, number: int, seed: int) -> None:
        self._file = file
        self._number = number
        self._count = 0
        self._size = self._synced = 0
        self._checksum = seed

    def write(self, piece: bytes) -> None:
        """Append a chunk."""
        self._count += 1
        data, self._checksum = pack_batch([piece], self._count, self._checksum)
        self._file.write(self._size, data)
        self._size += len(data)
        if self._size - self._synced >= _SYNC_BYTES:
            self._file.sync()
            self._synced = self._size

    def finish(self) -> CheckpointInfo:
        """Sync the file and return its manifest entry."""
        self._file.sync()
        return CheckpointInfo(self._number, self._size, self._checksum)


class StoredCheckpoint:
    """An iterable over a checkpoint's chunks, which reads them from disk each time.

    It raises :class:`StorageCorrupted` for a corrupt or missing chunk, and :class:`StorageError` if a newer checkpoint
    has replaced this one.
    """

    def __init__(self, open_file: Callable[[], OpenFile], info: CheckpointInfo, seed: int, path: Path) -> None:
        self._open = open_file
        self._info = info
        self._seed = seed
        self._path = path

    def __iter__(self) -> Iterator[bytes]:
        try:
            file = self._open()
        except OSError as error:
            raise StorageError(f"{self._path} no longer exists: {error}") from error
        try:
            yield from _read(file, self._info, self._seed, self._path)
        except OSError as error:
            raise StorageError(f"{self._path} cannot be read: {with_remedy(error)}") from error
        finally:
            file.close()

    def __repr__(self) -> str:
        return f"<StoredCheckpoint {self._path}, {self._info.size} bytes>"


def _read(file: OpenFile, info: CheckpointInfo, seed: int, path: Path) -> Iterator[bytes]:
    at, number, checksum = 0, 1, seed
    while at < info.size:
        size = whole_size(file.read(at, HEAD_BYTES)) or HEAD_BYTES
        batch = read_batch(file.read(at, size), 0, number, checksum)
        if isinstance(batch, BrokenBatch):
            raise StorageCorrupted(f"{path} is damaged at byte {at} of {info.size}: {batch.reason}")
        yield batch.records[0]
        at, number, checksum = at + batch.end, number + 1, batch.checksum
    if (at, checksum) != (info.size, info.checksum):
        raise StorageCorrupted(f"{path} does not match the size and checksum in the manifest")
