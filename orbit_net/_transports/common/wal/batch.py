"""The on-disk format of one WAL append, and the rules that distinguish a torn write from corruption.

    header │ magic  mask  content size  number  running checksum  header checksum  end
    body   │ the length-prefixed records, masked; end

Each append writes one *batch* of records. Its running checksum covers the batch's content, and is seeded with the
previous batch's checksum. So a batch is valid only at its original position in the log.

A crash can tear an unsynced write in two ways. The write may be truncated. Or some of its sectors may be all zeros,
since a file's new size can reach the disk before its content. Any other damage counts as corruption.

Records can contain long runs of zeros too, which must not be mistaken for an unwritten sector. So each byte of the
content is XORed with a one-byte *mask*, which turns only the bytes equal to the mask into zeros.

The writer picks as the mask the lowest byte value that never occurs 255 times in a row in the content. For example, if
the only long run is 600 zeros, the mask is 1, and that run is stored as 600 ones.

The stored content thus has at most 254 zeros in a row, so each 512-byte sector has at least two non-zero bytes. A
single flipped bit can clear only one of them, and so cannot make a sector look unwritten.

There is one exception. Crafted content can have a long run of each of the 256 byte values, and is then stored unmasked.
Such a batch is still read correctly. But if it is the last one in its file and is later corrupted, the damage may be
mistaken for a torn write.
"""

from __future__ import annotations

import struct
import zlib
from dataclasses import dataclass
from functools import cache
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterable


_HEAD: Final = struct.Struct("<3sBIQI")
_SEAL: Final = struct.Struct("<IB")
_LENGTH: Final = struct.Struct("<I")
_MARK: Final = b"\xa7Lg"
_END: Final = 0xA5
"""The terminator byte. No single bit flip makes it zero."""
HEAD_BYTES: Final = _HEAD.size + _SEAL.size
"""The size of a batch header."""

_SECTOR: Final = 512
_ROW: Final = _SECTOR // 2 - 1
"""A sector with fewer than two non-zero bytes has a run of at least this many zeros."""


@dataclass(frozen=True, slots=True)
class Batch:
    """The records of one append, with its sequence ``number``. ``end`` is the file offset of the next batch."""

    number: int
    records: tuple[bytes, ...]
    end: int
    checksum: int
    """The running checksum after this batch."""


@dataclass(frozen=True, slots=True)
class BrokenBatch:
    """The reason why a batch is invalid. ``torn`` means that only an interrupted, unsynced write explains it."""

    reason: str
    torn: bool = False


def pack_batch(records: Iterable[bytes], number: int, checksum: int) -> tuple[bytes, int]:
    """Encode a batch after the running ``checksum``, and return its bytes and the new running checksum."""
    parts: list[bytes] = []
    for record in records:
        parts += (_LENGTH.pack(len(record)), record)
    content = b"".join(parts)
    mask = _mask_for(content)
    if mask:
        content = content.translate(_masked_by(mask))
    checksum = zlib.crc32(content, checksum)
    head = _HEAD.pack(_MARK, mask, len(content), number, checksum)
    return b"".join((head, _SEAL.pack(zlib.crc32(head), _END), content, b"%c" % _END)), checksum


def whole_size(head: bytes) -> int | None:
    """Return the total size of the batch with this header, or None if the header is invalid."""
    fields = _head_at(head, 0)
    return None if fields is None else HEAD_BYTES + fields[1] + 1


def read_batch(data: bytes, at: int, number: int, checksum: int) -> Batch | BrokenBatch:
    """Decode batch ``number`` at offset ``at``. ``data`` is the file's content from its start."""
    if len(data) - at < HEAD_BYTES:
        return BrokenBatch("truncated batch header", torn=True)
    fields = _head_at(data, at)
    if fields is None:
        # A header spans at most two sectors, and neither its first nor its last byte is one bit flip from zero.
        unwritten = not data[at] or not data[at + HEAD_BYTES - 1]
        return BrokenBatch("invalid batch header", unwritten and not _is_followed(data, at, number))
    mask, size, found, expected = fields
    if found != number:
        return BrokenBatch(f"found batch {found}, expected {number}")
    start = at + HEAD_BYTES
    end = start + size + 1
    if end > len(data):
        return BrokenBatch("truncated batch", torn=True)
    content = data[start : end - 1]
    if zlib.crc32(content, checksum) == expected and data[end - 1] == _END:
        return Batch(number, _split(content.translate(_masked_by(mask)) if mask else content), end, expected)
    unwritten = not data[end - 1] or _has_gap(data, start, end)
    return BrokenBatch("checksum mismatch", unwritten and end == len(data))


def _head_at(data: bytes, at: int) -> tuple[int, int, int, int] | None:
    """Return the mask, content size, number and running checksum of a header, or None if it is invalid."""
    if len(data) - at < HEAD_BYTES:
        return None
    head = data[at : at + _HEAD.size]
    if _SEAL.unpack_from(data, at + _HEAD.size) != (zlib.crc32(head), _END):
        return None
    mark, mask, size, number, checksum = _HEAD.unpack(head)
    return (mask, size, number, checksum) if mark == _MARK else None


def _mask_for(content: bytes) -> int:
    """Return a byte that has no long run in the content. It is usually zero; only crafted content has all 256."""
    if len(content) < _ROW:
        return 0
    return next((byte for byte in range(256) if bytes([byte]) * _ROW not in content), 0)


@cache
def _masked_by(mask: int) -> bytes:
    """Return the translation table that XORs each byte with ``mask``. It is its own inverse."""
    return bytes(byte ^ mask for byte in range(256))


def _has_gap(data: bytes, start: int, end: int) -> bool:
    """Return whether the range contains a whole sector of zeros, which was therefore never written."""
    edges = range(-(-start // _SECTOR) * _SECTOR, end - _SECTOR + 1, _SECTOR)
    return any(data.count(0, edge, edge + _SECTOR) == _SECTOR for edge in edges)


def _is_followed(data: bytes, at: int, number: int) -> bool:
    """Return whether a valid header of a later batch follows offset ``at``."""
    while (at := data.find(_MARK, at + 1)) >= 0:
        fields = _head_at(data, at)
        if fields is not None and fields[2] > number:
            return True
    return False


def _split(content: bytes) -> tuple[bytes, ...]:
    records = []
    at = 0
    while at < len(content):
        start = at + _LENGTH.size
        at = start + int(_LENGTH.unpack_from(content, start - _LENGTH.size)[0])
        records.append(content[start:at])
    return tuple(records)
