"""What one append writes, and how to tell what a crash has left of it from damage.

    head │ mark  mask  bytes of the content  number  running checksum  checksum of the head  end
    body │ the records, each after its length, under the mask; end

The running checksum is that of the content, seeded by the one before: a batch is sound only behind the one that it was
written behind. The number says the same in words.

What was written and not synced may be there after a crash up to some byte, or with zeros for the sectors that did not
arrive: a file may have its new size before it has its content. Everything else is damage. So that the two cannot be
confused, no whole batch has a sector of zeros, or one that is a flipped bit away from it: rows of zeros are masked.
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
"""Never zero, and in no flipped bit's reach of it."""
HEAD_BYTES: Final = _HEAD.size + _SEAL.size
"""What of a batch has to be read to know how large it is."""

_SECTOR: Final = 512
_ROW: Final = _SECTOR // 2 - 1
"""A sector with fewer than two bytes that are not zero has so many zeros in a row."""


@dataclass(frozen=True, slots=True)
class Batch:
    """The records of one append; ``number`` counts the appends. ``end`` is where the next one begins in the file."""

    number: int
    records: tuple[bytes, ...]
    end: int
    checksum: int
    """The running one."""


@dataclass(frozen=True, slots=True)
class BrokenBatch:
    """Why there is no sound batch. ``torn``: a crash leaves this of a write that was not synced, and of no other."""

    reason: str
    torn: bool = False


def pack_batch(records: Iterable[bytes], number: int, checksum: int) -> tuple[bytes, int]:
    """Return the bytes of a batch, and the running checksum behind it; ``checksum`` is the one before."""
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
    """Return how many bytes the batch with this head has; None if the head is not sound."""
    fields = _head_at(head, 0)
    return None if fields is None else HEAD_BYTES + fields[1] + 1


def read_batch(data: bytes, at: int, number: int, checksum: int) -> Batch | BrokenBatch:
    """Read the batch ``number`` at a place of a file, whose bytes from its beginning on are ``data``."""
    if len(data) - at < HEAD_BYTES:
        return BrokenBatch("the file ends in a head", torn=True)
    fields = _head_at(data, at)
    if fields is None:
        # A head lies in two sectors at the most, and neither its first byte nor its last is one flipped bit from zero.
        unwritten = not data[at] or not data[at + HEAD_BYTES - 1]
        return BrokenBatch("its head is not as it was written", unwritten and not _is_followed(data, at, number))
    mask, size, found, expected = fields
    if found != number:
        return BrokenBatch(f"it is number {found}, where {number} should be")
    start = at + HEAD_BYTES
    end = start + size + 1
    if end > len(data):
        return BrokenBatch("the file ends before it does", torn=True)
    content = data[start : end - 1]
    if zlib.crc32(content, checksum) == expected and data[end - 1] == _END:
        return Batch(number, _split(content.translate(_masked_by(mask)) if mask else content), end, expected)
    unwritten = not data[end - 1] or _has_gap(data, start, end)
    return BrokenBatch("its checksum does not fit", unwritten and end == len(data))


def _head_at(data: bytes, at: int) -> tuple[int, int, int, int] | None:
    """Return mask, bytes of the content, number and running checksum, if the head is sound."""
    if len(data) - at < HEAD_BYTES:
        return None
    head = data[at : at + _HEAD.size]
    if _SEAL.unpack_from(data, at + _HEAD.size) != (zlib.crc32(head), _END):
        return None
    mark, mask, size, number, checksum = _HEAD.unpack(head)
    return (mask, size, number, checksum) if mark == _MARK else None


def _mask_for(content: bytes) -> int:
    """Return a byte of which there is no row, most often zero itself; only a content that was made for it has all."""
    if len(content) < _ROW:
        return 0
    return next((byte for byte in range(256) if bytes([byte]) * _ROW not in content), 0)


@cache
def _masked_by(mask: int) -> bytes:
    """Return the table that puts a content under a mask, and takes it off: zero and ``mask`` change places."""
    return bytes(byte ^ mask for byte in range(256))


def _has_gap(data: bytes, start: int, end: int) -> bool:
    """Whether a whole sector between two places has nothing but zeros: it was never written."""
    edges = range(-(-start // _SECTOR) * _SECTOR, end - _SECTOR + 1, _SECTOR)
    return any(data.count(0, edge, edge + _SECTOR) == _SECTOR for edge in edges)


def _is_followed(data: bytes, at: int, number: int) -> bool:
    """Whether the head of a later batch stands anywhere behind a place."""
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
