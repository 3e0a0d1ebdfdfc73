"""Decodes an HPACK block by comparing it with an earlier one, so that only the values that differ are read.

Requests of one method mostly differ in a few values, such as a request ID or the ``grpc-timeout``::

    ┌ pseudo-headers ┬ grpc-timeout: 9873m ┬ te, content-type, metadata ┬ x-request-id: … ┐
    └ the same bytes ┴─────── read ────────┴────── the same bytes ──────┴───── read ──────┘

The decoder uses a binary search to find how many fields in a row have the same bytes in both blocks. It copies those
fields from the earlier block's decoded result, and reads only the field that differs. It then repeats the search from
the following field.

Copying is safe because equal bytes mean equal fields, as long as the dynamic table is unchanged and the comparison
starts at the beginning of a field.

The next block usually differs in the same fields, so the decoder remembers their positions and tries those first.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._rpc.http2.header_block import Field, HeaderBlock

    ReadLiteral = Callable[[bytes, int], tuple[Field, int]]

_MAX_CHANGES: Final = 8
"""The most fields in which a block may differ. With more, decoding it in full is as fast."""
_NOT_PLAIN: Final = 0xEF
"""In a field's first byte, these bits are zero only for an unindexed literal with a new name (RFC 7541 §6.2)."""


class ReferenceBlock:
    """A block that was decoded in full. ``ends`` are the end offsets of its fields in ``encoded``."""

    __slots__ = ("_decoded", "_ends", "_gaps", "_tail", "encoded")

    def __init__(self, encoded: bytes, ends: list[int], decoded: HeaderBlock) -> None:
        self.encoded = encoded
        self._ends = ends
        self._decoded = decoded
        self._gaps: list[tuple[bytes, int]] = []
        """For each field that differed in the last search: the equal bytes before it, and its index in ``fields``."""
        self._tail = encoded
        """The equal bytes after the last of those fields."""

    def decode(self, block: bytes, read_literal: ReadLiteral) -> HeaderBlock | None:
        """Return the header list of ``block``, or None if it differs too much and must be decoded in full."""
        if block == self.encoded:
            return self._decoded
        changes = self._read_gaps(block, read_literal)
        if changes is None:
            changes = self._search(block, read_literal)
        return None if changes is None else self._decoded.having(changes)

    def _read_gaps(self, block: bytes, read_literal: ReadLiteral) -> list[tuple[int, Field]] | None:
        """Return the fields at the known positions, or None if the block differs anywhere else."""
        changes = []
        start = 0
        for equal, index in self._gaps:
            if not block.startswith(equal, start):
                return None
            start += len(equal)
            if start >= len(block) or block[start] & _NOT_PLAIN:
                return None
            field, start = read_literal(block, start)
            changes.append((index, field))
        return changes if block[start:] == self._tail else None

    def _search(self, block: bytes, read_literal: ReadLiteral) -> list[tuple[int, Field]] | None:
        """Return the fields that differ and keep their positions, or return None."""
        old, ends = self.encoded, self._ends
        pseudo_count = len(self._decoded.pseudo)
        changes: list[tuple[int, Field]] = []
        gaps = []
        number = 0  # the next field to compare, which starts at these offsets:
        old_start = start = 0
        while old[old_start:] != block[start:]:
            number = self._first_difference(number, old_start, block, start)
            if number == len(ends) or number < pseudo_count or len(changes) == _MAX_CHANGES:
                return None
            equal = old[old_start : ends[number - 1] if number else 0]
            start += len(equal)
            if start >= len(block) or block[start] & _NOT_PLAIN:
                return None
            field, start = read_literal(block, start)
            changes.append((number - pseudo_count, field))
            gaps.append((equal, number - pseudo_count))
            old_start = ends[number]
            number += 1
        self._gaps = gaps
        self._tail = old[old_start:]
        return changes

    def _first_difference(self, number: int, old_start: int, block: bytes, start: int) -> int:
        """Return the index of the first field from ``number`` on that differs in ``block``.

        Field ``number`` starts at ``old_start`` in this block, and at ``start`` in the other.
        """
        old, ends = self.encoded, self._ends
        low, high = number, len(ends)
        while low < high:
            middle = (low + high) // 2
            if block.startswith(old[old_start : ends[middle]], start):
                low = middle + 1
            else:
                high = middle
        return low
