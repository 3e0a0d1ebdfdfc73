"""Everything that is done to a disk, as a protocol; and the disk of this machine."""

from __future__ import annotations

import errno
import logging
import os
import sys
from threading import Lock
from typing import TYPE_CHECKING, Final, Protocol

from orbit_net._base.fork import close_in_child
from orbit_net._base.permissions import DIRECTORY, FILE, warn_of_readers
from orbit_net._cluster.wal.exclusion import exclude_others

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path


_log: Final = logging.getLogger("orbit_net.disk")


def full_sync(descriptor: int) -> None:
    """Make a file or a directory durable. On macOS, ``fsync`` alone leaves the data in the drive's cache."""
    if sys.platform == "darwin":
        import fcntl  # noqa: PLC0415 - not on every system

        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
        except OSError as error:
            # Only where the file system lacks it (SMB, for one). After a failed write, fsync could report success.
            if error.errno not in (errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTTY, errno.EINVAL):
                raise
        else:
            return
    os.fsync(descriptor)


_DATA_SYNC: Final[Callable[[int], None]] = getattr(os, "fdatasync", full_sync)
_HAS_PLACES: Final = hasattr(os, "pread") and hasattr(os, "pwrite")
"""Whether the system reads and writes at a place of a file without going there first; Windows does not."""
_BINARY: Final[int] = getattr(os, "O_BINARY", 0)


class OpenFile(Protocol):
    """A file that is open for reading and writing. What is written is durable after the next :meth:`sync`."""

    def size(self) -> int:
        """Return how many bytes it has."""
        ...

    def read(self, offset: int, size: int) -> bytes:
        """Return ``size`` bytes from ``offset`` on, or fewer where the file ends."""
        ...

    def write(self, offset: int, data: bytes) -> None:
        """Write all of ``data`` at ``offset``, which may be the end of the file."""
        ...

    def truncate(self, size: int) -> None:
        """Cut the file to ``size`` bytes."""
        ...

    def sync(self) -> None:
        """Return when the disk has the content and the size. After an error nobody knows what it has."""
        ...

    def close(self) -> None:
        """Close the file, without a sync."""
        ...


class FileLock(Protocol):
    """A lock that ends with the process that has it."""

    def held(self) -> bool:
        """Whether it still keeps others out: its file may have been removed, or another put in its place."""
        ...

    def release(self) -> None:
        """Let others have it."""
        ...


class Files(Protocol):
    """A disk. Calls block, and raise :class:`OSError` as the functions of :mod:`os` do.

    What is made here is for its owner alone: states, votes and decisions are nobody else's business.

    Names are durable after a :meth:`sync_directory` of the directory that has them: those of new files and directories,
    and what a rename or a removal did.
    """

    def make_directory(self, path: Path) -> None:
        """Make one directory. Raises :class:`FileExistsError`; :class:`FileNotFoundError` without its parent."""
        ...

    def check_privacy(self, directory: Path) -> None:
        """Say in the log if others may read a directory, which was there before."""
        ...

    def names(self, directory: Path) -> list[str]:
        """Return the names of what is in a directory, in any order."""
        ...

    def open(self, path: Path, *, create: bool = False) -> OpenFile:
        """Open a file that is there; with ``create``, make an empty one, in the place of what is there."""
        ...

    def rename(self, old: Path, new: Path) -> None:
        """Rename a file or a directory, at one stroke; a file replaces one that has the name."""
        ...

    def remove(self, path: Path) -> None:
        """Remove a file."""
        ...

    def sync_directory(self, path: Path) -> None:
        """Return when the disk has the names in a directory."""
        ...

    def lock(self, path: Path) -> FileLock:
        """Lock a file, which is made if it is not there. Raises :class:`BlockingIOError` while another has the lock."""
        ...


class LocalFiles:
    """The disk of this machine."""

    _sync: Callable[[int], None] | None = None

    def make_directory(self, path: Path) -> None:
        """Make one directory."""
        path.mkdir(DIRECTORY)

    def check_privacy(self, directory: Path) -> None:
        """Warn of readers, once."""
        warn_of_readers(directory, "the data directory", _log)

    def names(self, directory: Path) -> list[str]:
        """Return the names of what is in a directory."""
        return os.listdir(directory)

    def open(self, path: Path, *, create: bool = False) -> OpenFile:
        """Open a file, or make one."""
        kind = _LocalFile if _HAS_PLACES else _SeekingFile
        return kind(os.open(path, os.O_RDWR | _BINARY | (os.O_CREAT | os.O_TRUNC if create else 0), FILE), self._sync)

    def rename(self, old: Path, new: Path) -> None:
        """Rename a file or a directory."""
        old.replace(new)

    def remove(self, path: Path) -> None:
        """Remove a file."""
        path.unlink()

    def sync_directory(self, path: Path) -> None:
        """Return when the disk has the names in a directory."""
        if not _HAS_PLACES:
            return  # Windows opens no directories; NTFS has names in its journal before it answers
        descriptor = os.open(path, os.O_RDONLY)
        try:
            (self._sync or full_sync)(descriptor)
        finally:
            os.close(descriptor)

    def lock(self, path: Path) -> FileLock:
        """Lock a file."""
        while True:
            lock = _LocalLock(path)
            if lock.held():
                return lock
            lock.release()  # it was removed between the opening and the locking: another may have a new one


class CustomSyncFiles(LocalFiles):
    """The disk of this machine, on which ``sync`` makes the descriptor of a file or a directory durable."""

    def __init__(self, sync: Callable[[int], None]) -> None:
        self._sync = sync


class _LocalFile:
    def __init__(self, descriptor: int, sync: Callable[[int], None] | None) -> None:
        self._descriptor = descriptor
        self._sync = sync

    def size(self) -> int:
        return os.fstat(self._descriptor).st_size

    def read(self, offset: int, size: int) -> bytes:
        parts: list[bytes] = []
        while size and (part := self._read(size, offset)):
            parts.append(part)
            offset += len(part)
            size -= len(part)
        return parts[0] if len(parts) == 1 else b"".join(parts)

    def write(self, offset: int, data: bytes) -> None:
        written = self._write(data, offset)
        while written < len(data):  # a signal, a full disk, or more than 2 GiB: the next call goes on, or says why not
            written += self._write(memoryview(data)[written:], offset + written)

    def _read(self, size: int, offset: int) -> bytes:
        return os.pread(self._descriptor, size, offset)

    def _write(self, data: bytes | memoryview, offset: int) -> int:
        return os.pwrite(self._descriptor, data, offset)

    def truncate(self, size: int) -> None:
        os.ftruncate(self._descriptor, size)

    def sync(self) -> None:
        (self._sync or _DATA_SYNC)(self._descriptor)

    def close(self) -> None:
        os.close(self._descriptor)


class _SeekingFile(_LocalFile):
    """For Windows, where one thread must not go elsewhere in the file while another reads."""

    def __init__(self, descriptor: int, sync: Callable[[int], None] | None) -> None:
        super().__init__(descriptor, sync)
        self._place = Lock()

    def _read(self, size: int, offset: int) -> bytes:
        with self._place:
            os.lseek(self._descriptor, offset, os.SEEK_SET)
            return os.read(self._descriptor, size)

    def _write(self, data: bytes | memoryview, offset: int) -> int:
        with self._place:
            os.lseek(self._descriptor, offset, os.SEEK_SET)
            return os.write(self._descriptor, data)


class _LocalLock:
    def __init__(self, path: Path) -> None:
        self._path = str(path)
        self._descriptor = os.open(path, os.O_RDWR | os.O_CREAT, FILE)
        try:
            exclude_others(self._descriptor)
        except BaseException:
            os.close(self._descriptor)
            raise
        self._locked = os.fstat(self._descriptor)
        close_in_child(self)

    def fileno(self) -> int:
        return self._descriptor

    def held(self) -> bool:
        """The lock is on the file, and not on its name: whoever opens the name later may lock another one."""
        try:
            return os.path.samestat(os.stat(self._path), self._locked)
        except FileNotFoundError:
            return False

    def release(self) -> None:
        descriptor, self._descriptor = self._descriptor, -1
        os.close(descriptor)
