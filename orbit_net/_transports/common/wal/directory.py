"""The directory of one WAL: its file names, its lock and atomic file operations."""

from __future__ import annotations

import re
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from orbit_net._base.system import WINDOWS
from orbit_net._transports.common.wal.files import LocalFiles
from orbit_net.errors import StorageError

if TYPE_CHECKING:
    from collections.abc import Iterable
    from pathlib import Path

    from orbit_net._transports.common.wal.files import FileLock, Files, OpenFile


_SEGMENT: Final = "log-"
_CHECKPOINT: Final = "checkpoint-"
_SMALL: Final = ("manifest", "mark")
_ASIDE: Final = "damaged-"
NUMBERED: Final = re.compile(rf"({_SEGMENT}|{_CHECKPOINT})\d{{12}}")
"""The names of segments and checkpoints. A file with another name is never removed or renamed."""
SET_ASIDE: Final = re.compile(rf"{_ASIDE}(\d+)-.+")


_LOCK: Final = "lock"


def segment_name(number: int) -> str:
    """Return the name of a segment."""
    return f"{_SEGMENT}{number:012}"


def checkpoint_name(number: int) -> str:
    """Return the name of a checkpoint."""
    return f"{_CHECKPOINT}{number:012}"


class LogDirectory:
    """The files of one log in ``path``. Methods raise :class:`OSError`, like those of :class:`Files`."""

    def __init__(self, path: Path, files: Files) -> None:
        self.path = path
        self._files = files
        self._lock: FileLock | None = None

    def acquire(self) -> None:
        """Create and lock the directory. Raises :class:`StorageError` if another process holds the lock."""
        make_directory(self.path, self._files)
        self._files.check_privacy(self.path)
        try:
            self._lock = self._files.lock(self.path / _LOCK)
        except BlockingIOError as error:
            raise StorageError("the log directory is in use by another process, or already open in this one") from error

    def check_lock(self) -> None:
        """Raise :class:`StorageError` if the lock is no longer held.

        Two processes on one directory would let a node vote or decide twice.
        """
        if self._lock is None or not self._lock.held():
            raise StorageError(
                "its lock file was removed, so another process may be using the directory. Make sure that none does, "
                "then restart the node"
            )

    def has(self, name: str) -> bool:
        """Return whether a file exists."""
        return name in self._files.names(self.path)

    def numbered(self) -> list[str]:
        """Return the sorted names of the segment and checkpoint files."""
        return sorted(filter(NUMBERED.fullmatch, self._files.names(self.path)))

    def open(self, name: str, *, create: bool = False) -> OpenFile:
        """Open a file, or with ``create`` replace it with an empty one."""
        return self._files.open(self.path / name, create=create)

    def size(self, name: str) -> int:
        """Return how many bytes a file has."""
        file = self.open(name)
        try:
            return file.size()
        finally:
            file.close()

    def read(self, name: str, size: int | None = None) -> bytes:
        """Return the content of a file, or its first ``size`` bytes."""
        file = self.open(name)
        try:
            return file.read(0, file.size() if size is None else size)
        finally:
            file.close()

    def replace(self, name: str, content: bytes) -> None:
        """Replace a file's content atomically and durably."""
        file = self.open(f"{name}.new", create=True)
        try:
            file.write(0, content)
            file.sync()  # otherwise the rename could be durable before the content
        finally:
            file.close()
        self._files.rename(self.path / f"{name}.new", self.path / name)
        self.sync()

    def set_aside(self) -> str:
        """Rename the log's files, except the lock, and return their new prefix."""
        names = self._files.names(self.path)
        numbers = [int(found[1]) for found in map(SET_ASIDE.fullmatch, names) if found]
        prefix = f"{_ASIDE}{max(numbers, default=0) + 1}-"
        for name in sorted(names):
            if name in _SMALL or NUMBERED.fullmatch(name):
                self._files.rename(self.path / name, self.path / f"{prefix}{name}")
        self.sync()
        return prefix

    def remove(self, names: Iterable[str]) -> set[str]:
        """Remove files, without a sync. Return those that stay because they are open, which happens only on Windows."""
        kept = set()
        for name in names:
            try:
                self._files.remove(self.path / name)
            except PermissionError:
                if not WINDOWS:
                    raise
                kept.add(name)
        return kept

    def sync(self, *, parent: bool = False) -> None:
        """Sync the directory's entries, and with ``parent`` also its own entry."""
        self._files.sync_directory(self.path)
        if parent:
            with suppress(PermissionError):  # if the parent is unreadable, this process did not create the directory
                self._files.sync_directory(self.path.parent)

    def release(self) -> None:
        """Release the lock."""
        if self._lock is not None:
            self._lock.release()
            self._lock = None


def is_locked(path: Path) -> bool:
    """Return whether the log in a directory is open, in any process. Blocks."""
    try:
        if (path / _LOCK).exists():
            LocalFiles().lock(path / _LOCK).release()
    except OSError as error:  # opening the log reports any other
        return isinstance(error, BlockingIOError)
    return False


def make_directory(path: Path, files: Files) -> None:
    """Create a directory and its missing parents durably."""
    try:
        files.make_directory(path)
    except FileExistsError:
        return
    except FileNotFoundError:
        if path.parent == path:  # a missing drive on Windows
            raise
        make_directory(path.parent, files)
        files.make_directory(path)
    files.sync_directory(path.parent)
