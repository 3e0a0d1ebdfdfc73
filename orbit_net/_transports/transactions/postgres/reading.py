"""Converts PostgreSQL's text to Python values, where pg8000's own converters would change or misread them.

Each function accepts only text that it understands in full. The styles of intervals and of ``bytea`` show in the text,
so all are read. A date in another style than ISO can be ambiguous, so a participant's transactions set that style.
"""

from __future__ import annotations

import re
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from functools import partial
from ipaddress import ip_address, ip_interface, ip_network
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from pg8000 import converters  # type: ignore[import-untyped]
from pg8000.types import PGInterval, Range  # type: ignore[import-untyped]

from orbit_net._transports.transactions.postgres.guard import Misuse

if TYPE_CHECKING:
    from collections.abc import Callable

Reader: TypeAlias = "Callable[[str], Any]"

_CLOCK: Final = r"(?P<sign>[-+]?)(?P<hours>\d+):(?P<minutes>\d+):(?P<seconds>[\d.]+)"
_CALENDAR: Final = r"(?:(?P<years>\S+) years? ?)?(?:(?P<months>\S+) mons? ?)?(?:(?P<days>\S+) days? ?)?"
_INTERVAL_STYLES: Final = (
    # postgres
    re.compile(rf"{_CALENDAR}(?:{_CLOCK})?"),
    # postgres_verbose
    re.compile(
        rf"@ (?:0|{_CALENDAR}(?:(?P<hours>\S+) hours? ?)?(?:(?P<minutes>\S+) mins? ?)?"
        r"(?:(?P<seconds>\S+) secs? ?)?(?P<negated>ago)?)"
    ),
    # iso_8601
    re.compile(
        r"P(?:(?P<years>-?\d+)Y)?(?:(?P<months>-?\d+)M)?(?:(?P<days>-?\d+)D)?"
        r"(?:T(?:(?P<hours>-?\d+)H)?(?:(?P<minutes>-?\d+)M)?(?:(?P<seconds>-?[\d.]+)S)?)?"
    ),
    # sql_standard, with one sign for all fields, and with one for each group
    re.compile(rf"0|(?P<negated>-)?(?:(?P<years>\d+)-(?P<months>\d+)|(?P<days>\d+) {_CLOCK})"),
    re.compile(rf"(?P<months_sign>[-+])(?P<years>\d+)-(?P<months>\d+) (?P<days>[-+]\d+) {_CLOCK}"),
)
_BYTE_ESCAPE: Final = re.compile(rb"\\(\\|[0-7]{3})")
_ARRAY_TOKEN: Final = re.compile(r'[{}]|"((?:[^"\\]|\\.)*)"|[^{},]+', re.DOTALL)
_FIELD: Final = re.compile(r'(?:"((?:[^"]|"")*)"|([^,]*)),')
_RANGE: Final = re.compile(r"[\[(][^\])]*[\])]")


def _unreadable(kind: str) -> Misuse:
    return Misuse(
        f"apply() has read a value of the type {kind} that Python cannot hold, such as infinity or a year BC, or it "
        "has changed DateStyle: cast the column to text"
    )


def _moment(kind: str, parse: Reader, text: str) -> Any:
    # Python would take "BC" for a part of the offset, or 24:00 for the next midnight.
    if text.endswith("BC") or text.startswith("24:"):
        raise _unreadable(kind)
    try:
        return parse(text)
    except ValueError:
        raise _unreadable(kind) from None


def _interval_fields(text: str) -> dict[str, str]:
    for style in _INTERVAL_STYLES:
        if match := style.fullmatch(text):
            return {name: value for name, value in match.groupdict().items() if value}
    raise _unreadable("interval")


def _microseconds(seconds: str) -> int:
    whole, _, fraction = seconds.partition(".")
    return int(whole + fraction.ljust(6, "0"))


def _interval(text: str) -> Any:
    """Return a ``timedelta``, or a ``PGInterval`` if there are months, which have no fixed length."""
    fields = _interval_fields(text)
    months = int(fields.get("years", 0)) * 12 + int(fields.get("months", 0))
    days = int(fields.get("days", 0))
    minutes = int(fields.get("hours", 0)) * 60 + int(fields.get("minutes", 0))
    microseconds = minutes * 60_000_000 + _microseconds(fields.get("seconds", "0"))
    if fields.get("months_sign") == "-":
        months = -months
    if fields.get("sign") == "-":
        microseconds = -microseconds
    if "negated" in fields:
        months, days, microseconds = -months, -days, -microseconds
    if months:
        return _with_months(months, days, microseconds)
    try:
        return timedelta(days=days, microseconds=microseconds)
    except OverflowError:
        raise _unreadable("interval") from None


def _with_months(months: int, days: int, microseconds: int) -> Any:
    """Return the fields as PostgreSQL shows them, and as pg8000 has them: one that is zero is None."""
    years, months = _split(months, 12)
    minutes, microseconds = _split(microseconds, 60_000_000)
    hours, minutes = _split(minutes, 60)
    fields = {"years": years, "months": months, "days": days, "hours": hours, "minutes": minutes}
    return PGInterval(seconds=microseconds / 1e6 or None, **{name: value for name, value in fields.items() if value})


def _split(number: int, unit: int) -> tuple[int, int]:
    """Like ``divmod``, but both parts have the number's sign."""
    whole, rest = divmod(abs(number), unit)
    return (-whole, -rest) if number < 0 else (whole, rest)


def _bytes(text: str) -> bytes:
    if text.startswith("\\x"):
        return bytes.fromhex(text[2:])
    return _BYTE_ESCAPE.sub(_escaped_byte, text.encode())


def _escaped_byte(match: re.Match[bytes]) -> bytes:
    return b"\\" if match[1] == b"\\" else bytes([int(match[1], 8)])


def _inet(text: str) -> object:
    return ip_interface(text) if "/" in text else ip_address(text)


def _record(text: str) -> tuple[str | None, ...]:
    """Return the fields of a row as text, since their types are unknown."""
    if text == "()":
        return ()
    fields: list[str | None] = []
    for match in _FIELD.finditer(f"{text[1:-1]},"):
        if match[1] is None:
            fields.append(match[2] or None)
        else:
            fields.append(re.sub(r'(["\\])\1', r"\1", match[1]))
    return tuple(fields)


def _range(read: Reader, text: str) -> Any:
    if text == "empty":
        return Range(is_empty=True)
    lower, upper = (None if bound is None else read(bound) for bound in _record(text))
    return Range(lower, upper, bounds=text[0] + text[-1])


def _multirange(read: Reader, text: str) -> list[Any]:
    return [_range(read, one) for one in _RANGE.findall(text)]


def _array(read: Reader, text: str) -> Any:
    """Return nested lists. Explicit bounds, as in ``[0:1]={1,2}``, are dropped."""
    stack: list[list[Any]] = [[]]
    for match in _ARRAY_TOKEN.finditer(text, text.index("{")):
        token = match[0]
        if token == "{":
            stack.append([])
        elif token == "}":
            inner = stack.pop()
            stack[-1].append(inner)
        elif match[1] is not None:
            stack[-1].append(read(re.sub(r"\\(.)", r"\1", match[1], flags=re.DOTALL)))
        else:
            stack[-1].append(None if token == "NULL" else read(token))
    return stack[0][0]


def _readers() -> dict[int, Reader]:
    read_date = partial(_moment, "date", date.fromisoformat)
    read_time = partial(_moment, "time", time.fromisoformat)
    read_timestamp = partial(_moment, "timestamp", datetime.fromisoformat)
    # The OID of each type, that of its array, and its reader.
    types: list[tuple[int, int, Reader]] = [
        (17, 1001, _bytes),
        (650, 651, ip_network),
        (869, 1041, _inet),
        (1082, 1182, read_date),
        (1083, 1183, read_time),
        (1114, 1115, read_timestamp),
        (1184, 1185, read_timestamp),
        (1186, 1187, _interval),
        (1266, 1270, read_time),
        (2249, 2287, _record),
    ]
    # The same for each range and its multirange, and the reader of the bounds.
    ranges: list[tuple[int, int, int, int, Reader]] = [
        (3904, 3905, 4451, 6150, int),
        (3906, 3907, 4532, 6151, Decimal),
        (3908, 3909, 4533, 6152, read_timestamp),
        (3910, 3911, 4534, 6153, read_timestamp),
        (3912, 3913, 4535, 6155, read_date),
        (3926, 3927, 4536, 6157, int),
    ]
    for oid, array, multi_oid, multi_array, read in ranges:
        types.append((oid, array, partial(_range, read)))
        types.append((multi_oid, multi_array, partial(_multirange, read)))
    # The arrays whose elements pg8000 reads as they are. It lacks some, and misreads any that has explicit bounds.
    elements = {143: 142, 199: 114, 775: 774, 791: 790, 1000: 16, 1002: 18, 1003: 19, 1005: 21, 1007: 23, 1009: 25}
    elements |= {1014: 1042, 1015: 1043, 1016: 20, 1017: 600, 1021: 700, 1022: 701, 1028: 26, 1040: 829, 1231: 1700}
    elements |= {1263: 2275, 1561: 1560, 1563: 1562, 2951: 2950, 3643: 3614, 3807: 3802}
    readers = {oid: read for oid, _, read in types}
    readers |= {array: partial(_array, read) for _, array, read in types}
    readers |= {array: partial(_array, converters.PG_TYPES.get(oid, str)) for array, oid in elements.items()}
    return readers


READERS: Final = _readers()
"""By the OID of the type."""


def install(driver: Any) -> None:
    """Give a connection of pg8000 these readers, except where the program has registered its own."""
    for oid, read in READERS.items():
        default = converters.PG_TYPES.get(oid, converters.string_in)
        if driver.pg_types.get(oid, default) is default:
            driver.register_in_adapter(oid, read)
