"""The JSON converters of scalars, such as numbers, strings and times, and of values without an annotation. No I/O."""

from __future__ import annotations

from base64 import b64decode, b64encode
from contextvars import ContextVar
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from math import isfinite
from types import NoneType
from typing import TYPE_CHECKING, Any, Final, TypeVar
from uuid import UUID
from zoneinfo import ZoneInfo

from orbit_net._actors.classes.encoding import tags
from orbit_net._actors.classes.encoding.conversion import (
    Converter,
    Inline,
    Mismatch,
    checked,
    visitor,
    within,
    zone_name,
)
from orbit_net._base.log.escape import quoted
from orbit_net._base.strict_json import LongNumber, write_json

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

Result = TypeVar("Result")

_LEAVES: Final = frozenset({str, int, bool, NoneType})

_FORMS: Final[Mapping[type, str]] = {
    UUID: "32 hexadecimal digits, with or without hyphens",
    datetime: "ISO 8601, such as 2026-01-31T09:00:00+01:00",
    date: "ISO 8601, such as 2026-01-31",
    time: "ISO 8601, such as 09:00:00",
}
_accepts_offsets: Final = ContextVar("orbit_net_accepts_offsets", default=False)


def accepting_offsets(read: Callable[..., Result], *arguments: Any) -> Result:
    """Call ``read``, in which a ``datetime`` takes its UTC offset if this machine lacks its time zone.

    That suits results and scans. An actor would save its state or its argument without the zone.
    """
    token = _accepts_offsets.set(True)
    try:
        return read(*arguments)
    finally:
        _accepts_offsets.reset(token)


def _plain(kind: type, convert: Callable[[Any], Any] | None = None) -> Converter:
    check = checked("None" if kind is NoneType else kind.__name__, (kind,), convert, None if kind is bool else bool)
    return Converter(check, check, kind)


def _text(
    kind: type, write: Callable[[Any], str], read: Callable[[str], Any], excluded: type | None = None
) -> Converter:
    decode = checked(f"{kind.__name__} string", (str,), read, form=_FORMS[kind])
    return Converter(checked(kind.__name__, (kind,), write, excluded), decode)


def _float(value: float) -> float:
    if not isfinite(value):
        raise ValueError
    return float(value)


def _exact_float(value: float) -> float:
    if (number := _float(value)) != value:
        raise Mismatch("the int has too many digits for a float")
    return number


def _decimal(value: Any) -> Decimal:
    if type(value) is LongNumber:
        value = value.text
    number = Decimal(repr(value) if isinstance(value, float) else value)
    if not number.is_finite():
        raise ValueError
    return number


_write_any_decimal: Final = checked("Decimal", (Decimal, int), lambda value: str(_decimal(value)))


def _write_decimal(value: Any) -> Any:
    if type(value) is not Decimal or not value.is_finite():
        return _write_any_decimal(value)
    active = visitor.get()
    return str(value) if active is None else active.decimal_text(value)


_read_any_decimal: Final = checked("Decimal string", (str, int, float), _decimal, form="a number, such as 12.50")


def _read_decimal(value: Any) -> Any:
    if type(value) is str:
        try:
            if (number := Decimal(value)).is_finite():
                return number
        except (ArithmeticError, ValueError):
            pass
    return _read_any_decimal(value)


def _exact_seconds(value: timedelta) -> float:
    seconds = value.total_seconds()
    if seconds >= timedelta.max.total_seconds() or timedelta(seconds=seconds) != value:
        raise Mismatch("the timedelta is too long to be kept to the microsecond")
    return seconds


def _write_time(value: datetime | time) -> Any:
    text = datetime.isoformat(value) if isinstance(value, datetime) else time.isoformat(value)
    zone = zone_name(value)
    return tags.tagged(text, zone) if zone else text


def _write_exact_time(value: time) -> Any:
    written = _write_time(value)
    if value.tzinfo is not None and value.utcoffset() is None and tags.tag_of(written) is None:
        raise Mismatch("the time would lose its time zone; use zoneinfo.ZoneInfo")
    return written


def _zone_of(text: str, value: datetime | time) -> ZoneInfo | None:
    key = tags.tag_of(text)
    if key is None or tags.member_of(text):
        return None
    try:
        return ZoneInfo(key)
    except (LookupError, ValueError, OSError):
        if value.tzinfo is not None and _accepts_offsets.get():
            return None
        raise Mismatch(f"this machine does not have the time zone {quoted(key)}; install the package tzdata") from None


def _read_time(text: str) -> time:
    value = time.fromisoformat(text)
    zone = _zone_of(text, value)
    return value if zone is None else value.replace(tzinfo=zone)


def _read_datetime(text: str) -> datetime:
    value = datetime.fromisoformat(text)
    if type(text) is str or (zone := _zone_of(text, value)) is None:
        return value
    if value.tzinfo is None:  # an operator has given a wall time
        return value.replace(tzinfo=zone)
    for fold in (0, 1):  # not astimezone, which moves a time that the clocks skip
        if (local := value.replace(tzinfo=zone, fold=fold)).utcoffset() == value.utcoffset():
            return local
    return value.astimezone(zone)  # the zone's rules have changed: keep the instant


def _json(value: Any) -> Any:
    """Check that a value without an annotation is JSON."""
    try:
        write_json(value)
    except (TypeError, ValueError) as error:
        raise Mismatch(f"{error}; without a type annotation, a value must be JSON") from None
    return value


def _exact_json(value: Any) -> Any:
    """Check that a value without an annotation is equal to itself after it is stored and read."""
    if isinstance(value, dict):
        for key, one in value.items():
            if not isinstance(key, str):
                raise Mismatch(
                    f"a key of type {type(key).__name__} would be read as a string; "
                    "use string keys, or an annotation such as dict[int, int]"
                )
            if type(one) not in _LEAVES:
                within("[…]", _exact_json, one)
    elif isinstance(value, (list, tuple)):
        for index, one in enumerate(value):
            if type(one) not in _LEAVES:
                within(f"[{index}]", _exact_json, one)
    elif type(value) not in _LEAVES and not (type(value) is float and isfinite(value)):
        _json(value)
    if type(value) not in (dict, list, float) and type(value) not in _LEAVES:
        tags.latest[0] = object()  # a tuple, a subclass, or a value that was read with a tag
    return value


def _same(value: Any) -> Any:
    return value


def _floats(convert: Callable[[Any], float]) -> Callable[[Any], Any]:
    check = checked("float", (float, int), convert)
    return lambda value: value if type(value) is float and isfinite(value) else check(value)


_FINITE: Final = Inline("type({0}) is float and isfinite({0})")
_read_float: Final = _floats(_float)
_read_seconds: Final = checked("number of seconds", (int, float), lambda seconds: timedelta(seconds=seconds))

SCALARS: Final[Mapping[Any, Converter]] = {
    **dict.fromkeys((Any, object), Converter(_json, _same)),
    **dict.fromkeys((None, NoneType), _plain(NoneType)),
    bool: _plain(bool),
    int: _plain(int, int.__int__),
    float: Converter(_read_float, _read_float, inline=_FINITE),
    str: _plain(str, str.__str__),
    bytes: Converter(
        checked("bytes", (bytes, bytearray), lambda value: b64encode(value).decode()),
        checked("base64 string", (str,), lambda text: b64decode(text, validate=True)),
    ),
    Decimal: Converter(_write_decimal, _read_decimal),
    UUID: _text(UUID, str, UUID),
    datetime: _text(datetime, _write_time, _read_datetime),
    date: _text(date, date.isoformat, date.fromisoformat, datetime),
    time: _text(time, _write_time, _read_time),
    timedelta: Converter(checked("timedelta", (timedelta,), timedelta.total_seconds), _read_seconds),
}
"""By annotation."""

SENT_SCALARS: Final[Mapping[Any, Converter]] = {
    **SCALARS,
    time: _text(time, _write_exact_time, _read_time),
    timedelta: Converter(checked("timedelta", (timedelta,), _exact_seconds), _read_seconds),
}
"""For arguments and results: these reject a time that would be read as another."""

STORED_SCALARS: Final[Mapping[Any, Converter]] = {
    **SENT_SCALARS,
    **dict.fromkeys((Any, object), Converter(_exact_json, _same)),
    float: Converter(_floats(_exact_float), _floats(_exact_float), inline=_FINITE),
}
"""For state: these reject a value that would be read as another."""
