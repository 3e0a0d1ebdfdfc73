"""Encodes single fields and option values in the protobuf wire format, for the compiler's descriptors."""

from __future__ import annotations

import struct
from typing import TYPE_CHECKING, Any, Final

from orbit_net.compiler.frontend.defaults import single_precision
from orbit_net.compiler.frontend.features import feature, is_delimited, is_packed
from orbit_net.compiler.frontend.tree import Label, Message, Type, Values

if TYPE_CHECKING:
    from orbit_net.compiler.frontend.tree import Field

__all__ = ["delimited", "encode_values", "number", "varint"]

_ONE_BYTE: Final = [bytes([value]) for value in range(128)]
_FIXED: Final[dict[Type | None, tuple[int, str]]] = {
    Type.DOUBLE: (1, "<d"),
    Type.FIXED64: (1, "<Q"),
    Type.SFIXED64: (1, "<q"),
    Type.FLOAT: (5, "<f"),
    Type.FIXED32: (5, "<I"),
    Type.SFIXED32: (5, "<i"),
}
"""Wire types and formats."""
_RETENTION_SOURCE: Final = 2


def varint(value: int) -> bytes:
    """Encode an integer; a negative one takes ten bytes."""
    if 0 <= value < 128:
        return _ONE_BYTE[value]
    value &= 2**64 - 1
    return bytes([value & 127 | 128]) + varint(value >> 7)


def number(field: int, value: int) -> bytes:
    """Encode a varint field."""
    return varint(field << 3) + varint(value)


def delimited(field: int, value: bytes | str) -> bytes:
    """Encode a length-delimited field."""
    data = value.encode() if isinstance(value, str) else value
    return varint(field << 3 | 2) + varint(len(data)) + data


def encode_values(values: Values) -> bytes:
    """Encode a message in the order of its field numbers, without the fields that have source retention."""
    kept = [field for field in values if field.options.last("retention") != _RETENTION_SOURCE]
    return b"".join(_field(field, values[field]) for field in sorted(kept, key=lambda field: field.number))


def _field(field: Field, values: list[Any]) -> bytes:
    tag = field.number
    if isinstance(field.target, Message):
        if field.is_map:
            values = [
                Values({part: entry.get(part) or [_zero(part)] for part in field.target.fields}) for entry in values
            ]
        if field.extended is not None and field.extended.options.last("message_set_wire_format"):
            return b"\x0b" + number(2, tag) + delimited(3, encode_values(values[0])) + b"\x0c"
        if is_delimited(field):
            return b"".join(varint(tag << 3 | 3) + encode_values(value) + varint(tag << 3 | 4) for value in values)
        return b"".join(delimited(tag, encode_values(value)) for value in values)
    encoded = [_scalar(field.type, value) for value in values]
    if is_packed(field):
        return delimited(tag, b"".join(encoded)) if encoded else b""
    if _has_implicit_presence(field) and not any(encoded[0]):
        return b""
    wire_type = 2 if field.type in (Type.STRING, Type.BYTES) else _FIXED.get(field.type, (0,))[0]
    return b"".join(varint(tag << 3 | wire_type) + data for data in encoded)


def _scalar(kind: Type | None, value: Any) -> bytes:
    if isinstance(value, bytes):
        return varint(len(value)) + value
    if kind in _FIXED:
        return struct.pack(_FIXED[kind][1], single_precision(value) if kind is Type.FLOAT else value)
    return varint((value << 1) ^ (value >> 63) if kind in (Type.SINT32, Type.SINT64) else value)


def _zero(field: Field) -> Any:
    return Values() if field.type is Type.MESSAGE else b"" if field.type in (Type.STRING, Type.BYTES) else 0


def _has_implicit_presence(field: Field) -> bool:
    if field.label is Label.REPEATED or field.oneof or field.extendee or getattr(field.parent, "is_map_entry", False):
        return False
    return feature(field, "field_presence") == "IMPLICIT"
