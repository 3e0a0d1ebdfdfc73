"""Converts single protobuf values to and from ProtoJSON (https://protobuf.dev/programming-guides/json/).

For an invalid value, the ``read_`` functions raise :class:`Invalid`, which gives the reason. The ``write_`` functions
may raise any exception for a value that does not fit its field. So after a failed write,
:mod:`orbit_net._rpc.codec.explain` walks the message again to find the cause.
"""

from __future__ import annotations

import math
import re
import struct
from base64 import b64decode, b64encode
from contextvars import ContextVar
from datetime import datetime, timedelta
from decimal import Decimal
from operator import index
from typing import Any, Final

from orbit_net._base.log.escape import quoted
from orbit_net._rpc.codec.failures import ElementLimitError, ParseError
from orbit_net._rpc.codec.fields import LARGEST_FLOAT, RANGES, camel_case
from orbit_net._rpc.codec.runtime import Blocks, Broken, boolean, octets, spend
from orbit_net._rpc.codec.times import InvalidTime, duration_value, timestamp_parts, timestamp_value

_NUMBER: Final = re.compile(r"-?(?:0|[1-9]\d*)(?:\.\d+)?(?:[eE][+-]?\d{1,9})?", re.ASCII)
_TIMESTAMP: Final = re.compile(r"(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)(?:\.(\d{1,9}))?(Z|[+-]\d\d:[0-5]\d)", re.ASCII)
_DURATION: Final = re.compile(r"(-?)(\d{1,20})(?:\.(\d{1,9}))?s", re.ASCII)
_NOT_FINITE: Final = {"NaN": math.nan, "Infinity": math.inf, "-Infinity": -math.inf}
_JSON_TYPES: Final = {dict: "an object", list: "an array", type(None): "null"}
_MASK_ELEMENT: Final = 16
"""Characters of a FieldMask that count as one more element: each is converted separately."""

elements_left: Final[ContextVar[int | None]] = ContextVar("orbit_net_json_elements", default=None)
"""The remaining element budget of the message being read, for the fields that JSON packs into strings."""
blocks_left: Final[ContextVar[Blocks | None]] = ContextVar("orbit_net_json_blocks", default=None)
"""The budget of memory of the message being read, if it has exceeded the default limit on elements."""


class Invalid(Exception):
    """A value that cannot be converted. Each enclosing field, list and map prepends its part to ``path``."""

    def __init__(self, reason: str, error: type[ParseError] = ParseError) -> None:
        super().__init__(reason)
        self.error = error
        self.path = ""

    def within(self, part: str) -> None:
        """Prepend ``part`` to the path."""
        self.path = part + self.path


def unexpected(expected: str, value: Any) -> Invalid:
    """Return the error for a value of the wrong type or form."""
    return Invalid(f"expected {expected}, not {_JSON_TYPES.get(type(value)) or quoted(value)}")


# --- reading ---------------------------------------------------------------------------------------


def weigh(blocks: int) -> None:
    """Take ``blocks`` from the budget of memory, if there is one. Raises :class:`ElementLimitError`."""
    if (left := blocks_left.get()) is not None and not spend(left, blocks):
        raise ElementLimitError("the JSON has too many elements for its size")


def _spend(elements: int) -> None:
    if (left := elements_left.get()) is not None:
        if elements > left:
            raise ElementLimitError("the JSON has too many elements, counting those in field masks and times")
        elements_left.set(left - elements)


def read_scalar(kind: str, python: bool, value: Any) -> Any:
    """Return the value of a scalar field. ``python`` also accepts bytes and floats that are not finite."""
    if kind in RANGES:
        return _read_integer(kind, value)
    if kind == "string":
        return _read_string(value)
    if kind == "bytes":
        return _read_bytes(value.decode("latin-1") if python and isinstance(value, bytes) else value)
    if kind != "bool":
        return _read_float(kind, value, python=python)
    if value.__class__ is not bool:
        raise unexpected("true or false", value)
    return value


def _read_integer(kind: str, value: Any) -> int:
    number: int | Decimal
    if isinstance(value, str) and len(value) < 20 and value.isascii() and value.isdigit() and value[0] != "0":
        number = int(value)
    elif isinstance(value, (str, float, Decimal)) and _NUMBER.fullmatch(str(value)):
        number = Decimal(str(value))
    elif hasattr(value, "__index__") and value.__class__ is not bool:
        number = index(value)
    else:
        raise unexpected("an integer", value)
    low, high = RANGES[kind]
    if not low <= number <= high:
        raise Invalid(f"{quoted(value)} is out of range for {kind} ({low} to {high})")
    if number != int(number):
        raise unexpected("an integer", value)
    return int(number)


def _read_float(kind: str, value: Any, *, python: bool) -> float:
    if isinstance(value, str):
        if value in _NOT_FINITE:
            return _NOT_FINITE[value]
        if not _NUMBER.fullmatch(value):
            raise unexpected("a number", value)
    elif value.__class__ is bool or not hasattr(value, "__float__"):
        raise unexpected("a number", value)
    elif python and isinstance(value, float) and not math.isfinite(value):
        return value
    try:
        number = float(value)
    except OverflowError:
        number = math.inf
    if not abs(number) < (LARGEST_FLOAT if kind == "float" else math.inf):
        raise Invalid(f"the number is out of range for {kind}")
    return float(struct.unpack("<f", struct.pack("<f", number))[0]) if kind == "float" else number


def _read_string(value: Any) -> str:
    if not isinstance(value, str):
        raise unexpected("a string", value)
    try:
        value.encode()
    except UnicodeEncodeError as error:
        raise Invalid(f"the string has an unpaired surrogate at character {error.start}") from None
    return value


def _read_bytes(value: Any) -> bytes:
    if not isinstance(value, str):
        raise unexpected("a base64 string", value)
    # Both alphabets are valid, with padding and without.
    text = value.replace("-", "+").replace("_", "/")
    try:
        return b64decode(text + "=" * (-len(text) % 4), validate=True)
    except ValueError:
        raise Invalid("the string is not valid base64") from None


def read_key(kind: str, key: Any) -> Any:
    """Return the key of a map entry, which JSON has as a string whatever its type."""
    if kind == "bool" and key in ("true", "false"):
        return key == "true"
    return read_scalar(kind, False, key)


def read_timestamp(value: Any) -> tuple[int, int]:
    """Return the seconds and nanos of an RFC 3339 string."""
    _spend(1)
    found = _TIMESTAMP.fullmatch(value) if isinstance(value, str) else None
    if found is None:
        raise unexpected('an RFC 3339 time such as "2024-01-31T12:00:00Z"', value)
    try:
        seconds, _ = timestamp_parts(datetime.fromisoformat(found[1] + found[3]))
    except ValueError as error:
        raise Invalid(f"{value!r} is not a valid time: {error}") from None
    _valid(timestamp_value(seconds, 0))
    return seconds, _nanos(found[2])


def read_duration(value: Any) -> tuple[int, int]:
    """Return the seconds and nanos of a string such as ``"-1.5s"``."""
    _spend(1)
    found = _DURATION.fullmatch(value) if isinstance(value, str) else None
    if found is None:
        raise unexpected('a duration such as "1.5s"', value)
    sign = -1 if found[1] else 1
    parts = sign * int(found[2]), sign * _nanos(found[3])
    _valid(duration_value(*parts))
    return parts


def _nanos(digits: str | None) -> int:
    return int(digits.ljust(9, "0")) if digits else 0


def _valid(time: datetime | timedelta | InvalidTime) -> Any:
    if isinstance(time, InvalidTime):
        raise Invalid(str(time.error()))
    return time


def read_field_mask(value: Any) -> list[str]:
    """Return the paths of a FieldMask."""
    if "_" in _read_string(value):
        raise unexpected("paths in lowerCamelCase", value)
    _spend(1 + value.count(",") + len(value) // _MASK_ELEMENT)
    return list(filter(None, _snake_case(value).split(",")))


_SNAKE_CASE: Final = {code: f"_{chr(code).lower()}" for code in range(ord("A"), ord("Z") + 1)}


def _snake_case(path: str) -> str:
    return path.translate(_SNAKE_CASE)


# --- writing ---------------------------------------------------------------------------------------


def write_scalar(kind: str, value: Any) -> Any:
    """Return the JSON value of a scalar field."""
    if kind in RANGES:
        number, (low, high) = int(index(value)), RANGES[kind]
        if not low <= number <= high:
            raise Broken
        # JavaScript's numbers have 53 bits.
        return str(number) if kind.endswith("64") else number
    if kind == "string":
        if not isinstance(value, str):
            raise Broken
        return str.__str__(_read_string(value))
    if kind == "bytes":
        return b64encode(octets(value)).decode()
    return boolean(value) == b"\1" if kind == "bool" else _write_float(kind, value)


def _write_float(kind: str, value: Any) -> float | str:
    if not math.isfinite(value):
        return "NaN" if math.isnan(value) else "Infinity" if value > 0 else "-Infinity"
    if kind == "float" and abs(float(value)) >= LARGEST_FLOAT:
        raise Broken
    if value.__class__ is int and abs(value) <= 2**53:
        return value
    return _shortest(float(value)) if kind == "float" else float(value)


def _shortest(value: float) -> float:
    """Return the number with the fewest digits that is the same 32-bit float: 0.1, not 0.10000000149011612."""
    bits = struct.pack("<f", value)
    candidates = (float(f"{value:.{digits}g}") for digits in range(6, 10))
    return next((one for one in candidates if abs(one) < LARGEST_FLOAT and struct.pack("<f", one) == bits), value)


def write_key(kind: str, key: Any) -> str:
    """Return the key of a map entry as a string."""
    written = write_scalar(kind, key)
    return str(written).lower() if kind == "bool" else str(written)


def write_timestamp(seconds: int, nanos: int) -> str:
    """Return a Timestamp as RFC 3339, in UTC."""
    _valid(timestamp_value(seconds, nanos))
    return f"{timestamp_value(seconds, 0).isoformat()[:19]}{_fraction(nanos)}Z"


def write_duration(seconds: int, nanos: int) -> str:
    """Return a Duration as seconds with the suffix ``s``."""
    _valid(duration_value(seconds, nanos))
    return f"{'-' if seconds < 0 or nanos < 0 else ''}{abs(seconds)}{_fraction(abs(nanos))}s"


def _fraction(nanos: int) -> str:
    """Return 0, 3, 6 or 9 digits, as few as are exact."""
    return f".{nanos:09d}".removesuffix("000").removesuffix("000") if nanos else ""


def write_field_mask(paths: list[str]) -> str:
    """Return the paths of a FieldMask as one string."""
    for path in paths:
        if "," in path or _snake_case(camel_case(path)) != path:
            raise Invalid(f"the path {quoted(path)} does not round-trip through FieldMask's lowerCamelCase JSON form")
    return ",".join(map(camel_case, paths))
