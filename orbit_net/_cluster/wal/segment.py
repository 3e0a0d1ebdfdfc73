"""The WAL's active segment, to which batches are appended."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._cluster.wal.batch import pack_batch

if TYPE_CHECKING:
    from collections.abc import Iterable

    from orbit_net._cluster.wal.files import OpenFile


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
