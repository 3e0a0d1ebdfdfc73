"""The WAL's manifest: a small, atomically replaced file that lists its segments and checkpoint."""

from __future__ import annotations

import json
import zlib
from dataclasses import asdict, dataclass
from typing import TYPE_CHECKING, Any, Final, Self

from orbit_net._base.strict_json import read_json
from orbit_net._transports.common.wal.directory import checkpoint_name, segment_name
from orbit_net.errors import StorageCorrupted, StorageError

if TYPE_CHECKING:
    from pathlib import Path


_FORMAT: Final = 1
"""The manifest's version; 1 in format 2, the first that has a manifest. Later versions must keep the checksum and the
field ``format`` as they are, so that this one can tell them from damage."""


@dataclass(frozen=True, slots=True)
class SegmentInfo:
    """A segment's file number, the number of its first batch, and the running checksum before that batch."""

    file: int
    first: int
    checksum: int


@dataclass(frozen=True, slots=True)
class CheckpointInfo:
    """A complete checkpoint's file number, size in bytes, and final running checksum."""

    file: int
    size: int
    checksum: int


@dataclass(frozen=True, slots=True)
class Manifest:
    """The files of the log ``log_id``. ``generation`` counts the manifests; batches before ``first`` are obsolete."""

    log_id: int
    segments: tuple[SegmentInfo, ...]
    generation: int = 1
    first: int = 1
    checkpoint: CheckpointInfo | None = None

    @property
    def files(self) -> set[str]:
        """The names of the segments and the checkpoint."""
        names = {segment_name(info.file) for info in self.segments}
        return names if self.checkpoint is None else names | {checkpoint_name(self.checkpoint.file)}

    def encode(self) -> bytes:
        """Return a line of text: a checksum, and JSON."""
        text = json.dumps({"format": _FORMAT, **asdict(self)}).encode()
        return b"%08x %s\n" % (zlib.crc32(text), text)

    @classmethod
    def decode(cls, data: bytes, path: Path) -> Self:
        """Read what :meth:`encode` wrote; raises :class:`StorageError`."""
        text = data[9:-1]
        if data != b"%08x %s\n" % (zlib.crc32(text), text):
            raise StorageCorrupted(f"{path} is damaged: checksum mismatch")
        try:
            fields: dict[str, Any] = read_json(text)
            version = fields.pop("format")
            if version != _FORMAT:
                raise StorageError(
                    f"{path} has a newer format: manifest version {version}, and {_FORMAT} is supported. "
                    "Use the version of orbit_net that wrote it"
                )
            checkpoint = fields.pop("checkpoint")
            segments = tuple(SegmentInfo(**info) for info in fields.pop("segments"))
            return cls(segments=segments, checkpoint=checkpoint and CheckpointInfo(**checkpoint), **fields)
        except (AttributeError, KeyError, TypeError, ValueError) as error:
            raise StorageError(f"{path} is not recognised: another version of orbit_net wrote it") from error
