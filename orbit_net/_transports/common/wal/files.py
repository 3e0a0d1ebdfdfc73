"""The file system interface of the WAL, and its implementation for the local disk."""

from __future__ import annotations

import errno
import logging
import os
import sys
import time
from contextlib import suppress
from threading import Lock
from typing import TYPE_CHECKING, Final, Protocol

from orbit_net._base.fork import close_in_child
from orbit_net._base.permissions import DIRECTORY, FILE, warn_of_readers
from orbit_net._base.system import WINDOWS

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path


_log: Final = logging.getLogger("orbit_net.disk")
try:
    import fcntl
except ImportError:  # Windows
    import msvcrt

    def exclude_others(descriptor: int) -> None:
        """Lock an open file until it is closed. Raises :class:`BlockingIOError` while another process has it."""
        os.lseek(descriptor, 0, os.SEEK_SET)
        try:
            msvcrt.locking(descriptor, msvcrt.LK_NBLCK, 1)  # type: ignore[attr-defined] # one byte, which need not exist
        except OSError as error:
            if error.errno in (errno.EACCES, errno.EDEADLK):
                raise BlockingIOError(errno.EAGAIN, os.strerror(errno.EAGAIN)) from None
            raise

else:

    def exclude_others(descriptor: int) -> None:
        """Lock an open file until it is closed. Raises :class:`BlockingIOError` while another process has it."""
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)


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
_BINARY: Final[int] = getattr(os, "O_BINARY", 0)
_OBTAIN_DIR: Final = 0x2000
"""The flag with which the C runtime of Windows opens a directory."""
_RENAME_PAUSES: Final = (0.001, 0.01, 0.05, 0.1, 0.3, 0.5, 1.0)
"""Seconds between attempts to rename a file on Windows, which fails while a virus scanner or an indexer has it open."""
_REMEDIES: Final = {
    errno.ENOSPC: "Free space on the disk",
    errno.EDQUOT: "Free space or raise the disk quota",
    errno.EFBIG: "Raise the limit on the size of files",
    errno.EROFS: "Check the disk and mount it writable",
    **dict.fromkeys((errno.EACCES, errno.EPERM), "Give this user access to the directory and its files"),
    **dict.fromkeys((errno.EMFILE, errno.ENFILE), "Raise the limit on open files"),
    **dict.fromkeys((errno.ENOENT, errno.ENOTDIR, errno.EISDIR, errno.EEXIST), "Check the path and its volume"),
}


def with_remedy(error: Exception, then: str = "restart the node") -> str:
    """Return the text of an error. For an :class:`OSError`, add what an operator can do about it."""
    if not isinstance(error, OSError):
        return str(error)
    remedy = _REMEDIES.get(error.errno or 0, "Repair or replace the disk")
    return f"{error}. {remedy}, then {then}"


class OpenFile(Protocol):
    """A file that is open for reading and writing. Writes are durable after the next :meth:`sync`."""

    def size(self) -> int:
        """Return the file's size in bytes."""
        ...

    def read(self, offset: int, size: int) -> bytes:
        """Return ``size`` bytes from ``offset`` on, or fewer where the file ends."""
        ...

    def write(self, offset: int, data: bytes) -> None:
        """Write all of ``data`` at ``offset``, which may be the end of the file."""
        ...

    def truncate(self, size: int) -> None:
        """Truncate the file to ``size`` bytes."""
        ...

    def sync(self) -> None:
        """Make the content and the size durable. After an error, the state on disk is unknown."""
        ...

    def close(self) -> None:
        """Close the file, without a sync."""
        ...


class FileLock(Protocol):
    """An exclusive file lock, which is released when its process ends."""

    def held(self) -> bool:
        """Return whether the lock is still effective: its file may have been removed or replaced."""
        ...

    def release(self) -> None:
        """Release the lock."""
        ...


class Files(Protocol):
    """A file system. Methods block, and raise :class:`OSError` like the functions of :mod:`os`.

    New files and directories are accessible only to their owner. Creations, renames and removals are durable after
    :meth:`sync_directory` on the containing directory.
    """

    def make_directory(self, path: Path) -> None:
        """Create one directory. Raises :class:`FileExistsError`, or :class:`FileNotFoundError` without its parent."""
        ...

    def check_privacy(self, directory: Path) -> None:
        """Log a warning if other users can read an existing directory."""
        ...

    def names(self, directory: Path) -> list[str]:
        """Return the entries of a directory, in any order."""
        ...

    def open(self, path: Path, *, create: bool = False) -> OpenFile:
        """Open an existing file, or with ``create`` replace it with an empty one."""
        ...

    def rename(self, old: Path, new: Path) -> None:
        """Rename a file or directory atomically, replacing an existing file."""
        ...

    def remove(self, path: Path) -> None:
        """Remove a file."""
        ...

    def sync_directory(self, path: Path) -> None:
        """Make a directory's entries durable."""
        ...

    def lock(self, path: Path) -> FileLock:
        """Lock a file, creating it if needed. Raises :class:`BlockingIOError` if another process holds the lock."""
        ...


class LocalFiles:
    """The local file system."""

    def make_directory(self, path: Path) -> None:
        """Create one directory."""
        path.mkdir(DIRECTORY)

    def check_privacy(self, directory: Path) -> None:
        """Log a warning, once, if other users can read the directory."""
        warn_of_readers(directory, "the data directory", _log)

    def names(self, directory: Path) -> list[str]:
        """Return the entries of a directory."""
        return os.listdir(directory)

    def open(self, path: Path, *, create: bool = False) -> OpenFile:
        """Open an existing file, or with ``create`` replace it with an empty one."""
        kind = _SeekingFile if WINDOWS else _LocalFile
        return kind(os.open(path, os.O_RDWR | _BINARY | (os.O_CREAT | os.O_TRUNC if create else 0), FILE))

    def rename(self, old: Path, new: Path) -> None:
        """Rename a file or a directory."""
        for pause in _RENAME_PAUSES if WINDOWS else ():
            with suppress(PermissionError):
                old.replace(new)
                return
            time.sleep(pause)
        old.replace(new)

    def remove(self, path: Path) -> None:
        """Remove a file."""
        path.unlink()

    def sync_directory(self, path: Path) -> None:
        """Make a directory's entries durable."""
        try:
            descriptor = os.open(path, os.O_RDWR | _BINARY | _OBTAIN_DIR if WINDOWS else os.O_RDONLY)
            try:
                full_sync(descriptor)
            finally:
                os.close(descriptor)
        except OSError as error:
            # On Windows this needs write access, and a file system that supports it.
            if not WINDOWS or error.errno not in (errno.EACCES, errno.EBADF, errno.EINVAL):
                raise

    def lock(self, path: Path) -> FileLock:
        """Lock a file."""
        while True:
            lock = _LocalLock(path)
            if lock.held():
                return lock
            lock.release()  # the file was removed between opening and locking


class _LocalFile:
    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor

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
        while written < len(data):  # a short write: the next call continues or raises the cause
            written += self._write(memoryview(data)[written:], offset + written)

    def _read(self, size: int, offset: int) -> bytes:
        return os.pread(self._descriptor, size, offset)

    def _write(self, data: bytes | memoryview, offset: int) -> int:
        return os.pwrite(self._descriptor, data, offset)

    def truncate(self, size: int) -> None:
        os.ftruncate(self._descriptor, size)

    def sync(self) -> None:
        _DATA_SYNC(self._descriptor)

    def close(self) -> None:
        os.close(self._descriptor)


class _SeekingFile(_LocalFile):
    """A file for Windows, where a lock makes each seek and its read or write atomic."""

    def __init__(self, descriptor: int) -> None:
        super().__init__(descriptor)
        self._seek_lock = Lock()

    def _read(self, size: int, offset: int) -> bytes:
        with self._seek_lock:
            os.lseek(self._descriptor, offset, os.SEEK_SET)
            return os.read(self._descriptor, size)

    def _write(self, data: bytes | memoryview, offset: int) -> int:
        with self._seek_lock:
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
        """Return whether the path still refers to the locked file."""
        try:
            return os.path.samestat(os.stat(self._path), self._locked)
        except FileNotFoundError:
            return False

    def release(self) -> None:
        descriptor, self._descriptor = self._descriptor, -1
        os.close(descriptor)
