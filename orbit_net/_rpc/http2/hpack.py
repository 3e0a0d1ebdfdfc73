"""HPACK (RFC 7541), with caches for the header lists that gRPC repeats.

There are two caches. For sending, the constant part of a header list is a :class:`HeaderTemplate`, whose encoding is
cached. For receiving, the result of decoding a header block is cached.

Each direction has its own dynamic table, and a cached result is valid only while that table is unchanged. Our encoder
therefore avoids changing its own dynamic table. It sends variable fields (metadata, timeouts) as literals without
indexing, and adds a template's fields to the table only if that evicts no entry (§2.3.2).

The encoder, the tables and the Huffman code are those of the ``hpack`` package. That package's decoder is not used,
because it is too slow: 5 µs per field.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

import hpack
from h2.errors import ErrorCodes
from hpack.exceptions import HPACKDecodingError, OversizedHeaderListError
from hpack.hpack import encode_integer
from hpack.huffman_table import decode_huffman
from hpack.table import HeaderTable

from orbit_net._rpc.http2.header_block import Field, HeaderBlock
from orbit_net._rpc.http2.metadata import NODE_TOKEN
from orbit_net._rpc.http2.similar_blocks import ReferenceBlock
from orbit_net.errors import RemoteProtocolError

if TYPE_CHECKING:
    from collections.abc import Sequence


_ENTRY_OVERHEAD: Final = 32  # RFC 7541 §4.1
_STATIC: Final = HeaderTable.STATIC_TABLE
_DYNAMIC: Final = 0x81 + len(_STATIC)
"""The one-byte index of the newest dynamic entry. The static entries precede it."""


class TableEntries(list[Any]):
    """The entries of a dynamic table, newest first: a few dozen at most, for which a deque takes five times the memory.

    Each connection has two tables, and most connections are idle.
    """

    __slots__ = ()

    def appendleft(self, entry: Field) -> None:
        """Insert a field at the front, as hpack expects of its deque."""
        self.insert(0, entry)


class FieldReader:
    """Decodes the header blocks of one connection, in order, against its dynamic ``table``.

    ``size`` is the last list's size (RFC 9113 §6.5.2), and ``ends`` are the end offsets of its fields in the block.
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

        Raises :class:`hpack.HPACKError` or :class:`IndexError` if it is invalid. The size limit is enforced while
        decoding, which defeats HPACK bombs (CVE-2016-6581).
        """
        dynamic = self.table.dynamic_entries
        fields: list[Field] = []
        ends = self.ends = []
        position, end, room = 0, len(block), self.max_list_size
        while position < end:
            first = block[position]
            # The two common cases are inlined: a one-byte index (§6.1), and a short literal without indexing or Huffman
            # coding (§6.2.2).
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
                    raise HPACKDecodingError("a dynamic table size update after a header field")  # §4.2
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
            raise HPACKDecodingError("an HPACK string is truncated")
        self.size = self.max_list_size - room
        return fields

    def literal(self, block: bytes, position: int) -> tuple[Field, int]:
        """Decode the unindexed literal with a new name at ``position``. Return it and its end offset."""
        size = block[position + 1]
        # A byte of 0x7F or more means a longer integer, or Huffman coding.
        if size < 0x7F:
            value = position + 2 + size
            length = block[value]
            end = value + 1 + length
            if length < 0x7F and end <= len(block):
                return (block[position + 2 : value], block[value + 1 : end]), end
        return self._field(block, position)

    def _field(self, block: bytes, position: int) -> tuple[Field, int]:
        """Decode any field at ``position``. Return it and its end offset."""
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
        """Apply a dynamic table size update (§6.3), and return its end offset."""
        size, position = _integer(block, position, 0x1F)
        if size > self._max_table_size:
            raise HPACKDecodingError("a dynamic table size above SETTINGS_HEADER_TABLE_SIZE")
        self.table.maxsize = size
        return position


def _integer(block: bytes, position: int, mask: int) -> tuple[int, int]:
    """Decode an integer with the prefix ``mask`` (§5.1). Return it and its end offset."""
    value = block[position] & mask
    position += 1
    if value < mask:
        return value, position
    # Five more bytes hold any size of ours; without a limit, an integer could be as long as the block.
    for shift in range(0, 35, 7):
        byte = block[position]
        position += 1
        value += (byte & 0x7F) << shift
        if byte < 0x80:
            return value, position
    raise HPACKDecodingError("an HPACK integer is too long")


def _string(block: bytes, position: int) -> tuple[bytes, int]:
    """Return a string (§5.2), and where it ends."""
    coded = block[position] >= 0x80
    length, position = _integer(block, position, 0x7F)
    end = position + length
    if end > len(block):
        raise HPACKDecodingError("an HPACK string is truncated")
    text = block[position:end]
    return decode_huffman(text) if coded else text, end


MAX_TABLE_SIZE: Final = 4096
"""Bytes of dynamic table that we use or let the peer use (RFC 7541 §4.1; the protocol's own default)."""

_CACHE_BYTES: Final = 65_536
"""Bytes of decoded blocks cached per connection."""
_CACHE_BLOCKS: Final = 128
_SMALL: Final = 512
"""Blocks up to this size are cached by content. Of larger ones, only the last per method is kept."""
_METHOD: Final = 4
"""The length of the block prefix that distinguishes methods whose pseudo-headers are indexed."""

_MAX_TEMPLATES: Final = 2_048
"""Cached encodings per connection. Each GET has a template of its own, as has each generated path."""
_SECRET: Final = frozenset(
    {b"authorization", b"cookie", b"proxy-authorization", b"set-cookie", b"x-api-key", NODE_TOKEN}
)
"""Names whose values must never be entered into a table, ours or a proxy's (RFC 7541 §7.1.3)."""


def list_size(fields: Sequence[Field]) -> int:
    """Return the size of a header list as HTTP/2 counts it (RFC 9113 §6.5.2): names, values and 32 bytes a field."""
    size = _ENTRY_OVERHEAD * len(fields)
    for name, value in fields:
        size += len(name) + len(value)
    return size


class HeaderTemplate:
    """The constant part of a header list. Compared by identity, so create it once and reuse it.

    Variable fields are sent after it, or between its pseudo-headers and the rest.
    """

    __slots__ = ("fields", "pseudo", "size")

    def __init__(self, fields: Sequence[Field]) -> None:
        self.fields = tuple(fields)
        self.pseudo = sum(name[:1] == b":" for name, _ in self.fields)
        self.size = list_size(self.fields)

    def __repr__(self) -> str:
        return f"<HeaderTemplate {b', '.join(name for name, _ in self.fields).decode('latin-1')}>"


class HeaderEncoder:
    """Encodes our header lists for one connection. Call it in the order in which the blocks are sent."""

    __slots__ = ("_common", "_encoded", "_encoder")

    def __init__(self) -> None:
        self._encoder = hpack.Encoder()
        self._encoder.header_table.dynamic_entries = TableEntries()  # type: ignore[assignment]
        self._encoded: dict[HeaderTemplate, tuple[bytes, bytes]] = {}
        self._common = b""

    def add_to_all(self, field: Field) -> None:
        """Send ``field`` after the template's fields in each later block. It is cached with them."""
        self._common = _literal(*field)
        self._encoded.clear()

    def limit_table(self, peer_limit: int) -> None:
        """Follow the peer's SETTINGS_HEADER_TABLE_SIZE, up to our own limit."""
        size = min(peer_limit, MAX_TABLE_SIZE)
        if size != self._encoder.header_table_size:
            self._encoder.header_table_size = size
            self._encoded.clear()
            # Signal only the smallest and the final size (§4.2): one in between may exceed the current limit.
            due = self._encoder.table_size_changes
            due[:] = [min(due), size] if min(due) < size else [size]

    def encode(self, template: HeaderTemplate, extra: Sequence[Field] = (), early: Sequence[Field] = ()) -> bytes:
        """Return the block of the template's pseudo headers, ``early``, its other fields and ``extra``, in this order.

        What is not in the template stays out of the table.
        """
        # A block refers to entries of the dynamic table by their distance from its newest (RFC 7541 §2.3.3), so the
        # same bytes mean the same list as long as nothing was inserted. After its first use a template's fields are in
        # the table: the second encoding only refers, inserts nothing, and its bytes hold until the table changes.
        pseudo, rest = self._encoded.get(template) or self._encode_template(template)
        if not extra and not early:
            return pseudo + rest
        parts = [pseudo]
        for name, value in early:
            parts.append(_literal(name, value))
        parts.append(rest)
        for name, value in extra:
            parts.append(_literal(name, value))
        return b"".join(parts)

    def _encode_template(self, template: HeaderTemplate) -> tuple[bytes, bytes]:
        update = self._encoder.encode(())  # a pending table size update: sent once, so not cached
        table = self._encoder.header_table
        before = _mark(table)
        room = table.maxsize - list_size(tuple(table.dynamic_entries))
        fields: list[tuple[bytes, bytes, bool]]
        if template.size <= room or before[0] == 0:
            fields = [(name, value, name in _SECRET) for name, value in template.fields]
        else:
            # hpack indexes whatever is not sensitive. Without room, what is in a table already is still referred to.
            fields = [(name, value, not _is_indexed(table, name, value)) for name, value in template.fields]
        pseudo = self._encoder.encode(fields[: template.pseudo])
        block = pseudo, self._encoder.encode(fields[template.pseudo :]) + self._common
        if _unchanged(table, before) and len(self._encoded) < _MAX_TEMPLATES:
            self._encoded[template] = block
        else:
            self._encoded.clear()
        return (update + block[0], block[1]) if update else block


class HeaderDecoder:
    """Decodes the peer's blocks of one connection, in the order of their arrival.

    A list over ``max_list_size`` bytes, or a block that is not HPACK, ends the connection: the table is out of step.
    """

    __slots__ = ("_known", "_last", "_reader", "_room", "_similar")

    def __init__(self, max_list_size: int) -> None:
        self._reader = FieldReader(max_list_size, MAX_TABLE_SIZE)
        self._known: dict[bytes, HeaderBlock] = {}
        self._last: dict[bytes, ReferenceBlock] = {}
        self._room = _CACHE_BYTES
        self._similar = b""

    def decode(self, block: bytes) -> HeaderBlock:
        """Return the list of one block; raises :class:`RemoteProtocolError` when it cannot be read."""
        # A block that inserted nothing decodes to the same list until the table changes.
        known = self._known.get(block)
        if known is not None:
            return known
        table = self._reader.table
        try:
            similar = self._find_similar(block)
            # A block that repeats, as with a constant timeout, is decoded in full once so that it is cached.
            if similar is not None and block != self._similar:
                self._similar = block if len(block) <= _SMALL else b""
                return similar
            before = _mark(table)
            fields = self._reader.read(block)
        except hpack.OversizedHeaderListError as error:
            raise RemoteProtocolError(str(error), ErrorCodes.ENHANCE_YOUR_CALM) from error
        except (hpack.HPACKError, IndexError) as error:
            # Omit the error's text, which may contain a memory address and is sent to the peer.
            reason = f"a header block that is not HPACK: {type(error).__name__}"
            raise RemoteProtocolError(reason, ErrorCodes.COMPRESSION_ERROR) from error
        decoded = HeaderBlock(fields, self._reader.size)
        if _unchanged(table, before):
            self._cache(block, decoded)
        elif self._room < _CACHE_BYTES:
            self._clear_cache()
        return decoded

    def _cache(self, block: bytes, decoded: HeaderBlock) -> None:
        size = max(len(block), _CACHE_BYTES // _CACHE_BLOCKS)
        if self._room < size:
            self._clear_cache()
        self._room -= size
        if len(block) <= _SMALL:
            self._known[block] = decoded
        if decoded.fault is None:
            self._last[block[:_METHOD]] = ReferenceBlock(block, self._reader.ends, decoded)

    def _clear_cache(self) -> None:
        self._known.clear()
        self._last.clear()
        self._room = _CACHE_BYTES

    def _find_similar(self, block: bytes) -> HeaderBlock | None:
        """Return the list of a block that differs from the last one of its method in only a few values."""
        last = self._last.get(block[:_METHOD])
        if last is None:
            return None
        found = last.decode(block, self._reader.literal)
        return None if found is None or found.size > self._reader.max_list_size else found


def _mark(table: HeaderTable) -> tuple[int, Field | None, int]:
    """Return what :func:`_unchanged` compares: length, newest entry and capacity of a dynamic table."""
    entries = table.dynamic_entries
    return len(entries), entries[0] if entries else None, table.maxsize


def _unchanged(table: HeaderTable, mark: tuple[int, Field | None, int]) -> bool:
    """Whether nothing was inserted, evicted or resized since ``mark``.

    Every insertion puts a new tuple in front, so the identity of the front tells, as long as the mark keeps the old one
    alive; equality would not, because the same field can be inserted twice.
    """
    length, front, capacity = _mark(table)
    return front is mark[1] and length == mark[0] and capacity == mark[2]


def _is_indexed(table: HeaderTable, name: bytes, value: bytes) -> bool:
    match = table.search(name, value)
    return match is not None and match[2] is not None


def _literal(name: bytes, value: bytes) -> bytes:
    """Encode a literal without indexing, or never-indexed for a secret (RFC 7541 §6.2.2, §6.2.3)."""
    first = 0x10 if name in _SECRET else 0x00
    size, length = len(name), len(value)
    if size < 0x7F and length < 0x7F:
        return b"%c%c%b%c%b" % (first, size, name, length, value)
    return b"%c%b%b%b%b" % (first, bytes(encode_integer(size, 7)), name, bytes(encode_integer(length, 7)), value)
