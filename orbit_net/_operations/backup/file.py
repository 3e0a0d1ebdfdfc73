"""The file format of a cluster backup.

A file has these parts:

1. A line such as ``orbit-net backup 1``, whose number is the format.
2. ``StatePart`` messages. Each is preceded by its length, as four little-endian bytes.
3. A length of zero.
4. The SHA-256 of everything before it.

If a backup contains records of durable actors, it has format 2, and those records come first among its messages. The
separate number makes an earlier release reject the file, instead of reading it and skipping those records. A backup
without such records has format 1. One of ``EmbeddedNode`` instances has format 3.
"""

from __future__ import annotations

import re
from contextlib import contextmanager
from hashlib import sha256
from typing import TYPE_CHECKING, BinaryIO, Final, NamedTuple

from orbit_net.codec import Codec
from orbit_net.errors import DecodeError
from orbit_net.proto.orbit.node import StatePart

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator
    from pathlib import Path

_HEADER: Final = b"orbit-net backup 1\n"
_HEADER_WITH_ACTORS: Final = b"orbit-net backup 2\n"
_HEADER_OF_EMBEDDED: Final = b"orbit-net backup 3\n"
_ANY_HEADER: Final = re.compile(rb"orbit-net backup \d+\n")
_LENGTH: Final = 4
_CHECKSUM: Final = 32
_PIECE: Final = 1_048_576
_codec: Final = Codec()


class BackupWriter:
    """Writes a backup into an open file."""

    def __init__(self, file: BinaryIO) -> None:
        self.size = 0
        self._file = file
        self._digest = sha256()

    def add(self, part: StatePart) -> None:
        """Write a part that is not empty."""
        if not self.size:
            self._write(_header_before(part))
        data = _codec.encode(part, StatePart)
        self._write(len(data).to_bytes(_LENGTH, "little") + data)

    def finish(self) -> None:
        """Write the end and the checksum."""
        self._write(bytes(_LENGTH))
        self._write(self._digest.digest())

    def _write(self, data: bytes) -> None:
        self._digest.update(data)
        self.size += self._file.write(data)


def _header_before(first: StatePart) -> bytes:
    if first.embedded is not None:
        return _HEADER_OF_EMBEDDED
    return _HEADER if first.actors is None else _HEADER_WITH_ACTORS


class BackupFile(NamedTuple):
    """An open file.

    Attributes:
        checksum: Identifies the file.
        parts: Its messages, or None if it has no header of a backup.
        is_of_embedded: Whether it is a backup of ``EmbeddedNode`` instances.
        snapshot: The data of Raft's snapshot among the parts. Each iteration reads the file again.
    """

    checksum: bytes
    parts: Iterator[StatePart] | None
    is_of_embedded: bool = False
    snapshot: Iterable[bytes] = ()


@contextmanager
def open_backup(path: Path, progress: Callable[[int], None] = lambda size: None) -> Iterator[BackupFile]:
    """Verify a backup, and give its parts. ``progress`` gets the bytes read so far.

    Raises :class:`OSError`, and :class:`DecodeError` for a file that is damaged or of a newer format.
    """
    size = path.stat().st_size - _CHECKSUM
    with path.open("rb") as file:
        header = file.readline(64)
        file.seek(max(0, size))
        checksum = file.read()
        if not _ANY_HEADER.fullmatch(header):
            yield BackupFile(checksum, None)
            return
        if header not in (_HEADER, _HEADER_WITH_ACTORS, _HEADER_OF_EMBEDDED):
            raise DecodeError(f"{path} has a newer format: use the version of orbit_net that wrote it")
        file.seek(0)
        digest = sha256()
        for start in range(0, size, _PIECE):
            digest.update(file.read(min(_PIECE, size - start)))
        if digest.digest() != checksum:
            raise DecodeError(f"{path} is truncated or corrupt: its checksum is wrong")
        parts = _parts(file, len(header), progress)
        yield BackupFile(checksum, parts, header == _HEADER_OF_EMBEDDED, _Snapshot(file, len(header)))


def _parts(file: BinaryIO, position: int, progress: Callable[[int], None]) -> Iterator[StatePart]:
    file.seek(position)
    while length := int.from_bytes(file.read(_LENGTH), "little"):
        data = file.read(length)
        position = file.tell()
        yield _codec.decode(data, StatePart)
        progress(position)
        file.seek(position)  # another iteration may have moved it


class _Snapshot:
    def __init__(self, file: BinaryIO, start: int) -> None:
        self._file = file
        self._start = start

    def __iter__(self) -> Iterator[bytes]:
        return (part.snapshot for part in _parts(self._file, self._start, lambda size: None) if part.snapshot)
