"""The fields of header blocks as they stand in the bytes (RFC 7541 §5, §6).

The tables and the Huffman code are those of the ``hpack`` package. Its decoder is not: it takes 5 µs a field, and a
call may carry fifty.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from hpack.exceptions import HPACKDecodingError, OversizedHeaderListError
from hpack.huffman_table import decode_huffman
from hpack.table import HeaderTable

if TYPE_CHECKING:
    from orbit_net._rpc.http2.header_block import Field


_ENTRY_OVERHEAD: Final = 32  # RFC 7541 §4.1
_STATIC: Final = HeaderTable.STATIC_TABLE
_DYNAMIC: Final = 0x81 + len(_STATIC)
"""The byte that stands for the newest entry of the dynamic table; those of the static one come before it."""


class TableEntries(list[Any]):
    """The entries of a dynamic table, newest first: a few dozen at most, for which a deque takes five times the memory.

    Each connection has two tables, and most connections are idle.
    """

    __slots__ = ()

    def appendleft(self, entry: Field) -> None:
        """Enter a field, as hpack does."""
        self.insert(0, entry)


class FieldReader:
    """Reads the blocks of one connection, in the order of their arrival, with the ``table`` that they refer to.

    ``size`` is that of the last list, as HTTP/2 counts it (RFC 9113 §6.5.2), ``ends`` say where each of its fields
    ends in the block. The table may have ``max_table_size`` bytes, a list ``max_list_size``.
    """

    __slots__ = ("_max_table_size", "ends", "max_list_size", "size", "table")

    def __init__(self, max_list_size: int, max_table_size: int) -> None:
        self.table = HeaderTable()
        self.table.dynamic_entries = TableEntries()  # type: ignore[assignment]
        self.size = 0
        self.ends: list[int] = []
        self.max_list_size = max_list_size
        self._max_table_size = max_table_size

    def read(self, block: bytes) -> list[Field]:
        """Return the fields of a block.

        Raises :class:`hpack.HPACKError` or :class:`IndexError` when there is no such list; of the former,
        :class:`hpack.OversizedHeaderListError` while it is read, so that a bomb (CVE-2016-6581) is never put together.
        """
        dynamic = self.table.dynamic_entries
        fields: list[Field] = []
        ends = self.ends = []
        position, end, room = 0, len(block), self.max_list_size
        while position < end:
            first = block[position]
            # The two kinds that nearly all fields are of stand here, without a call for each: an index of one byte
            # (§6.1), and a literal that enters no table, of a short name and a short value without Huffman (§6.2.2).
            if 0x80 < first < 0xFF:
                field = _STATIC[first - 0x81] if first < _DYNAMIC else dynamic[first - _DYNAMIC]
                position += 1
            elif (
                first in (0x00, 0x10)
                and (size := block[position + 1]) < 0x7F
                and (length := block[value := position + 2 + size]) < 0x7F
            ):
                name = block[position + 2 : value]
                position = value + 1 + length
                field = name, block[value + 1 : position]
            elif first & 0xE0 == 0x20:
                if fields:
                    raise HPACKDecodingError("a change of the table size after a field")  # §4.2
                position = self._resize(block, position)
                continue
            else:
                field, position = self._field(block, position)
            room -= len(field[0]) + len(field[1]) + _ENTRY_OVERHEAD
            if room < 0:
                raise OversizedHeaderListError(f"a header list of more than {self.max_list_size} bytes")
            fields.append(field)
            ends.append(position)
        if position > end:
            raise HPACKDecodingError("a string is cut short")
        self.size = self.max_list_size - room
        return fields

    def literal(self, block: bytes, position: int) -> tuple[Field, int]:
        """Return the field that begins there, names itself and enters no table, and where it ends; raises as above."""
        size = block[position + 1]
        # A longer integer, or Huffman, says so with a byte of 0x7F or more.
        if size < 0x7F:
            value = position + 2 + size
            length = block[value]
            end = value + 1 + length
            if length < 0x7F and end <= len(block):
                return (block[position + 2 : value], block[value + 1 : end]), end
        return self._field(block, position)

    def _field(self, block: bytes, position: int) -> tuple[Field, int]:
        """Return the field of any kind that begins there, and where it ends."""
        first = block[position]
        if first >= 0x80:
            index, position = _integer(block, position, 0x7F)
            return self.table.get_by_index(index), position
        indexed = first >= 0x40
        index, position = _integer(block, position, 0x3F if indexed else 0x0F)
        if index:
            name = self.table.get_by_index(index)[0]
        else:
            name, position = _string(block, position)
        value, position = _string(block, position)
        if indexed:
            self.table.add(name, value)
        return (name, value), position

    def _resize(self, block: bytes, position: int) -> int:
        """Take a change of the table size (§6.3), and return where it ends."""
        size, position = _integer(block, position, 0x1F)
        if size > self._max_table_size:
            raise HPACKDecodingError("a table size above the setting")
        self.table.maxsize = size
        return position


def _integer(block: bytes, position: int, most: int) -> tuple[int, int]:
    """Return an integer whose first byte has room for ``most`` (§5.1), and where it ends."""
    value = block[position] & most
    position += 1
    if value < most:
        return value, position
    # Five more bytes hold any size of ours; without a limit, an integer could be as long as the block.
    for shift in range(0, 35, 7):
        byte = block[position]
        position += 1
        value += (byte & 0x7F) << shift
        if byte < 0x80:
            return value, position
    raise HPACKDecodingError("an integer is too long")


def _string(block: bytes, position: int) -> tuple[bytes, int]:
    """Return a string (§5.2), and where it ends."""
    coded = block[position] >= 0x80
    length, position = _integer(block, position, 0x7F)
    end = position + length
    if end > len(block):
        raise HPACKDecodingError("a string is cut short")
    text = block[position:end]
    return decode_huffman(text) if coded else text, end
