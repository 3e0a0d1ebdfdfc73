"""How far a log was acknowledged: what is missing below that was there once."""

from __future__ import annotations

import struct
import zlib
from typing import TYPE_CHECKING, Final

from orbit_net.errors import StorageDamaged

if TYPE_CHECKING:
    from pathlib import Path

    from orbit_net._cluster.wal.files import OpenFile


_SLOT: Final = struct.Struct("<QQQ")
_CHECKSUM: Final = struct.Struct("<I")
_PLACES: Final = (0, 4_096)
"""In pages of their own: a crash can only spoil the one that is being written."""


class HighWaterMark:
    """The last generation of the manifest, and the last batch, that were acknowledged; in a file of two slots.

    It is written after each sync and not synced itself: it costs a copy into the system's memory, survives the death
    of the process, and is some seconds old after that of the machine. So it is a lower bound, and never wrong.
    Raises :class:`StorageDamaged` for a file that has something else; one that was never written is at 0, of no log.
    """

    def __init__(self, file: OpenFile, path: Path) -> None:
        self._file = file
        self._slot = 0
        self.log_id = self.generation = self.number = 0
        slots = [file.read(place, _SLOT.size + _CHECKSUM.size) for place in _PLACES]
        sound = [data for data in slots if data == _sealed(data[: _SLOT.size])]
        if sound:
            newest = max(sound, key=lambda data: _SLOT.unpack_from(data)[1:])
            self.log_id, self.generation, self.number = _SLOT.unpack_from(newest)
            self._slot = slots.index(newest)
        elif any(map(any, slots)):  # a first write that a crash has cut leaves zeros
            raise StorageDamaged(f"{path} is damaged: neither of its checksums fits")

    def raise_to(self, generation: int, number: int) -> None:
        """Take note of what is durable now, in the place of the older note."""
        self.generation, self.number = generation, number
        self._slot ^= 1
        self._file.write(_PLACES[self._slot], _sealed(_SLOT.pack(self.log_id, generation, number)))

    def sync(self) -> None:
        """Return when the disk has it."""
        self._file.sync()

    def close(self) -> None:
        """Close the file."""
        self._file.close()


def _sealed(fields: bytes) -> bytes:
    return fields + _CHECKSUM.pack(zlib.crc32(fields))
