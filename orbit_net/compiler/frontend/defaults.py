"""Converts the default values of protobuf fields to the normalized text that descriptors store."""

from __future__ import annotations

import struct
from math import copysign, inf
from typing import TYPE_CHECKING, Final

from orbit_net.compiler.frontend.tree import INTEGER_RANGES, Type

if TYPE_CHECKING:
    from orbit_net.compiler.frontend.cursor import Cursor

__all__ = ["read_default", "single_precision"]

_ESCAPED: Final = {9: b"\\t", 10: b"\\n", 13: b"\\r", 34: b'\\"', 39: b"\\'", 92: b"\\\\"}


def read_default(cursor: Cursor, kind: Type | None) -> bytes:
    """Consume the default value of a field; ``kind`` is None for a type that is only named so far."""
    if kind in INTEGER_RANGES:
        return b"%d" % cursor.integer("an integer", INTEGER_RANGES[kind])
    if kind is Type.DOUBLE:
        value = cursor.floating("a number")
        return (b"%.15g" if float(b"%.15g" % value) == value else b"%.17g") % value
    if kind is Type.FLOAT:
        value = single_precision(cursor.floating("a number"))
        # protoc prints subnormal numbers with all digits.
        short = single_precision(float(b"%.6g" % value)) == value and not 0 < abs(value) < 2**-126
        return (b"%.6g" if short else b"%.9g") % value
    if kind is Type.STRING:
        return cursor.string("a string")
    if kind is Type.BYTES:
        data = cursor.string("a string")
        return b"".join(_ESCAPED.get(byte) or (b"%c" if 32 <= byte < 127 else b"\\%03o") % byte for byte in data)
    if kind is Type.BOOL and cursor.token not in ("true", "false"):
        cursor.expected("true or false")
    return cursor.identifier("the name of an enum value").encode()


def single_precision(value: float) -> float:
    """Round to the nearest 32-bit float."""
    try:
        rounded: float = struct.unpack("<f", struct.pack("<f", value))[0]
    except OverflowError:
        return copysign(inf, value)
    return rounded
