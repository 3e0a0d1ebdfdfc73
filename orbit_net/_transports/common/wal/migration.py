"""Migrates Raft and transaction files from the first on-disk format into a write-ahead log, safely across crashes.

The original files are moved into a subfolder of the log's directory. The subfolder's name records how far the migration
has got:

1. ``format-1.moving``: the originals were read without error, and are being moved here.
2. ``format-1.converting``: all originals are here, and their content is being written to the log.
3. ``format-1``: the log has everything. The originals are not read again.

The migration enters each state by a single synced rename or mkdir, and the work within a state can safely be repeated.
The log is not used before state 3. So after a crash, the next start continues the migration from the state that it
finds.
"""

from __future__ import annotations

import logging
from contextlib import contextmanager
from itertools import chain, count
from typing import TYPE_CHECKING, Final

from orbit_net._transports.common.wal.folders import names_in
from orbit_net.errors import StorageError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence
    from pathlib import Path

    from orbit_net._transports.common.wal.files import Files


_log: Final = logging.getLogger("orbit_net.disk")

_DONE: Final = "format-1"
_MOVING: Final = f"{_DONE}.moving"
_CONVERTING: Final = f"{_DONE}.converting"


class Migration:
    """The migration into the log in ``directory``. The caller holds the log's lock during :meth:`move` and
    :meth:`convert`, which raise :class:`StorageError`.
    """

    def __init__(self, directory: Path, files: Files) -> None:
        self._directory = directory
        self._files = files

    @property
    def started(self) -> bool:
        """Whether a migration has started and not finished."""
        return self._has(_MOVING) or self._has(_CONVERTING)

    def move(self, folder: Path, find: Callable[[], Sequence[str]], read: Callable[[Path], object]) -> None:
        """Move the originals that ``find`` names out of ``folder``, unless ``read(folder)`` rejects them."""
        moving = self._directory / _MOVING
        with self._failures():
            if self._has(_CONVERTING):
                return
            if not self._has(_MOVING):
                if not find():
                    return
                read(folder)
                self._files.make_directory(moving)
            self._files.sync_directory(self._directory)
            for name in find():
                self._files.rename(folder / name, moving / name)
            self._files.sync_directory(moving)
            self._files.sync_directory(folder)
            self._rename(_MOVING, _CONVERTING)

    def convert(self, write: Callable[[Path], None]) -> bool:
        """Call ``write`` with the folder of the moved originals, if they wait for it; return whether they did.

        ``write`` stores their content durably. After a crash it is called again, with the log as it left it.
        """
        with self._failures():
            if not self._has(_CONVERTING):
                return False
            write(self._directory / _CONVERTING)
            kept = next(name for name in chain([_DONE], (f"{_DONE}-{n}" for n in count(2))) if not self._has(name))
            self._rename(_CONVERTING, kept)
        _log.info("migrated %s from format 1; the original files are in %s", self._directory, self._directory / kept)
        return True

    def _has(self, name: str) -> bool:
        with self._failures():
            return name in names_in(self._directory, self._files)

    def _rename(self, old: str, new: str) -> None:
        self._files.rename(self._directory / old, self._directory / new)
        self._files.sync_directory(self._directory)

    @contextmanager
    def _failures(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise StorageError(
                f"cannot migrate {self._directory} from format 1: {error}. Nothing is lost; the next start continues"
            ) from error


def warn_of_unused(original: Path, directory: Path) -> None:
    """Log that a file of format 1 is ignored: a release without the migration has started a new log beside it."""
    _log.warning(
        "ignoring %s, a log in the old storage format 1: it is not migrated, because %s already holds newer data",
        original,
        directory,
    )
