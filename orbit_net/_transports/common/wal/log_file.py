"""A small JSON file beside a log, which has the log's ID and counts only for that log.

``rm folder/*`` leaves such a file behind, since its name starts with a dot. For the same reason 0.12.0 ignores it.
"""

from __future__ import annotations

import json
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, TypeVar
from zlib import crc32

from orbit_net._base.strict_json import read_json
from orbit_net._transports.common.wal.files import with_remedy
from orbit_net.errors import StorageCorrupted, StorageError

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._transports.common.wal.directory import LogDirectory

T = TypeVar("T")

_FORMAT: Final = 1


@dataclass(frozen=True, slots=True)
class LogFile:
    """One kind of such file. Its methods block, and raise :class:`StorageError`.

    Attributes:
        name: The file's name.
        remedy: What to do if it is damaged.
        has_checksum: Whether it has the CRC-32 of its other keys, which any later format keeps.
    """

    name: str
    remedy: str
    has_checksum: bool = False

    def read(self, directory: LogDirectory, log_id: int, parse: Callable[[dict[str, Any]], T]) -> T | None:
        """Return the file's keys as ``parse`` converts them, or None if the log ``log_id`` has no such file."""
        path = directory.path / self.name
        try:
            if not directory.has(self.name):
                return None
            stored = read_json(directory.read(self.name))
            if self.has_checksum and stored.pop("checksum") != _checksum(stored):
                raise ValueError("its checksum does not match")
            if stored["format"] == _FORMAT:
                return parse(stored) if stored["log"] == f"{log_id:x}" else None
        except OSError as error:
            raise StorageError(f"failed to read {path}: {with_remedy(error, 'try again')}") from error
        except (ValueError, LookupError, TypeError, AttributeError) as error:
            raise StorageCorrupted(f"failed to read {path}, which is damaged: {error}. {self.remedy}") from error
        raise StorageError(f"{path} has an unknown format; if a newer version of orbit_net wrote it, use that version")

    def write(self, directory: LogDirectory, log_id: int, **keys: object) -> None:
        """Replace the file, atomically and durably."""
        stored = {"format": _FORMAT, "log": f"{log_id:x}", **keys}
        if self.has_checksum:
            stored["checksum"] = _checksum(stored)
        try:
            directory.replace(self.name, json.dumps(stored).encode())
        except OSError as error:
            path = directory.path / self.name
            raise StorageError(f"failed to write {path}: {with_remedy(error, 'try again')}") from error

    def remove(self, directory: LogDirectory) -> None:
        """Remove the file if it exists, without a sync."""
        try:
            if directory.has(self.name):
                directory.remove([self.name])
        except OSError as error:
            path = directory.path / self.name
            raise StorageError(f"failed to remove {path}: {with_remedy(error, 'try again')}") from error


def _checksum(stored: dict[str, Any]) -> int:
    return crc32(json.dumps(stored, sort_keys=True).encode())
