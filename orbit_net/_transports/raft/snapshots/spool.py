"""A temporary file for snapshot data that is too large to keep in memory."""

from __future__ import annotations

from tempfile import SpooledTemporaryFile
from threading import Lock
from typing import TYPE_CHECKING, Final
from weakref import finalize

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

IN_MEMORY: Final = 1_048_576
"""Snapshots up to this many bytes stay in memory."""
PIECE: Final = 262_144


class Spool:
    """Snapshot data, in an anonymous temporary file in ``directory``.

    It can be iterated repeatedly and from any thread.
    """

    def __init__(self, directory: Path | None) -> None:
        self.size = 0
        place = None if directory is None else str(directory)
        self._file: SpooledTemporaryFile[bytes] = SpooledTemporaryFile(IN_MEMORY, dir=place)  # noqa: SIM115
        self._lock = Lock()
        self.close = finalize(self, self._file.close)
        """Delete the file. This also happens when the object is garbage collected."""

    def write(self, piece: bytes) -> None:
        """Append a chunk. All writes must precede the first read. May block."""
        self._file.write(piece)
        self.size += len(piece)

    def __iter__(self) -> Iterator[bytes]:
        for start in range(0, self.size, PIECE):
            with self._lock:  # the storage and the state machine read concurrently
                self._file.seek(start)
                piece = self._file.read(PIECE)
            yield piece

    def __repr__(self) -> str:
        return f"<Spool of {self.size} bytes>"
