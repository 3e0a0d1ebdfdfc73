"""The WAL's high-water mark, which detects the loss of acknowledged writes."""

from __future__ import annotations

import struct
import zlib
from typing import TYPE_CHECKING, Final

from orbit_net.errors import StorageCorrupted

if TYPE_CHECKING:
    from pathlib import Path

    from orbit_net._transports.common.wal.files import OpenFile


_SLOT: Final = struct.Struct("<QQQ")
_CHECKSUM: Final = struct.Struct("<I")
_OFFSETS: Final = (0, 4_096)
"""The offsets of the two slots. They are in separate pages, so a crash can damage only the one being written."""


class HighWaterMark:
    """The last acknowledged manifest generation and batch number, in a file with two alternating slots.

    It is written after each sync but not synced itself, so it survives a process crash and lags a few seconds after a
    power failure. That makes it a valid lower bound. A new file reads as zero; a corrupt one raises
    :class:`StorageCorrupted`.
    """

    def __init__(self, file: OpenFile, path: Path) -> None:
        self._file = file
        self._slot = 0
        self.log_id = self.generation = self.number = 0
        slots = [file.read(offset, _SLOT.size + _CHECKSUM.size) for offset in _OFFSETS]
        sound = [data for data in slots if data == _sealed(data[: _SLOT.size])]
        if sound:
            newest = max(sound, key=lambda data: _SLOT.unpack_from(data)[1:])
            self.log_id, self.generation, self.number = _SLOT.unpack_from(newest)
            self._slot = slots.index(newest)
        elif any(map(any, slots)):  # an interrupted first write leaves zeros
            raise StorageCorrupted(f"{path} is damaged: checksum mismatch in both slots")

    def raise_to(self, generation: int, number: int) -> None:
        """Record a new mark in the older slot."""
        self.generation, self.number = generation, number
        self._slot ^= 1
        self._file.write(_OFFSETS[self._slot], _sealed(_SLOT.pack(self.log_id, generation, number)))

    def sync(self) -> None:
        """Make the mark durable."""
        self._file.sync()

    def close(self) -> None:
        """Close the file."""
        self._file.close()


def _sealed(fields: bytes) -> bytes:
    return fields + _CHECKSUM.pack(zlib.crc32(fields))
