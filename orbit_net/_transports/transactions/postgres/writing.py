"""Converts Python values to PostgreSQL's text. pg8000 would change some, and send ``str()`` of an unknown type."""

from __future__ import annotations

from datetime import date, datetime, time, timedelta
from decimal import Decimal
from numbers import Integral
from typing import TYPE_CHECKING, Any, Final

from pg8000 import converters  # type: ignore[import-untyped]
from pg8000.types import PGInterval, Range  # type: ignore[import-untyped]

from orbit_net._transports.transactions.postgres.guard import Misuse

if TYPE_CHECKING:
    from collections.abc import Callable

UNTYPED: Final = 0
_TIMETZ: Final = 1266
_ARRAYS: Final = {
    converters.BYTES: converters.BYTES_ARRAY,
    converters.DATE: converters.DATE_ARRAY,
    converters.INTERVAL: converters.INTERVAL_ARRAY,
    converters.NUMERIC: converters.NUMERIC_ARRAY,
    converters.TIME: converters.TIME_ARRAY,
    converters.TIMESTAMP: converters.TIMESTAMP_ARRAY,
    converters.TIMESTAMPTZ: converters.TIMESTAMPTZ_ARRAY,
    _TIMETZ: 1270,
}
"""The OID of the array of each type that is always declared."""


def _integer(value: int) -> tuple[str, int]:
    text = int.__repr__(value)  # str() of a subclass may be a name
    for bits, oid in ((15, converters.SMALLINT), (31, converters.INTEGER), (63, converters.BIGINT)):
        if -(1 << bits) <= value < 1 << bits:
            return text, oid
    return text, converters.NUMERIC


def _bytes(value: bytes | bytearray | memoryview) -> tuple[str, int]:
    return f"\\x{value.hex()}", converters.BYTES


def _datetime(value: datetime) -> tuple[str, int]:
    oid = converters.TIMESTAMP if value.utcoffset() is None else converters.TIMESTAMPTZ
    return value.isoformat(), oid


def _time(value: time) -> tuple[str, int]:
    if value.tzinfo is None:
        return value.isoformat(), converters.TIME
    if value.utcoffset() is None:
        raise Misuse("apply() has passed a time whose zone has no fixed offset: pass a datetime, or use an offset")
    return value.isoformat(), _TIMETZ


def _timedelta(value: timedelta) -> tuple[str, int]:
    # With IntervalStyle sql_standard, the first sign would also apply to each field that has none.
    return f"{value.days:+} days {value.seconds:+} seconds {value.microseconds:+} microseconds", converters.INTERVAL


def _interval(value: Any) -> tuple[str, int]:
    fields = [f"{number:+f} {unit}" for unit, number in vars(value).items() if number]
    return " ".join(fields) or "0", converters.INTERVAL


def _quoted(text: str) -> str:
    escaped = text.replace("\\", "\\\\").replace('"', '\\"')
    return f'"{escaped}"'


class Writer:
    """Converts the parameters of one connection. Of its ``adapters``, those of the program come first."""

    def __init__(self, adapters: dict[type, Callable[[Any], str | None]]) -> None:
        self._adapters = adapters
        self._writers: dict[type, Callable[[Any], tuple[str, int]]] = {
            bytes: _bytes,
            bytearray: _bytes,
            memoryview: _bytes,
            date: lambda value: (value.isoformat(), converters.DATE),
            datetime: _datetime,
            time: _time,
            timedelta: _timedelta,
            PGInterval: _interval,
            Decimal: lambda value: (str(value), converters.NUMERIC),
            bool: lambda value: (converters.bool_out(value), converters.BOOLEAN),
            int: _integer,
            float: lambda value: (float.__repr__(value), converters.FLOAT),
            list: self._list,
            tuple: self._tuple,
            Range: self._range,
        }

    def convert(self, value: Any) -> tuple[str | None, int]:
        """Return a value's text, or None for NULL, and the OID of its type, if it has a definite one."""
        for kind in type(value).__mro__:
            adapter = self._adapters.get(kind)
            if kind in self._writers and adapter is converters.PY_TYPES.get(kind):
                return self._writers[kind](value)
            if adapter is not None:
                return adapter(value), UNTYPED
        for kind, adapter in self._adapters.items():  # one for an abstract class
            if isinstance(value, kind):
                return adapter(value), UNTYPED
        if isinstance(value, Integral):  # as of NumPy
            return _integer(int(value))
        raise Misuse(
            f"apply() has passed a {type(value).__name__} as a parameter, for which there is no SQL type: convert it, "
            "as with str() or list()"
        )

    def _list(self, values: list[Any]) -> tuple[str, int]:
        if values and all(isinstance(value, Range) for value in values):  # a multirange, which allows no quotes
            ranges = ",".join(self._range(value)[0] for value in values)
            return f"{{{ranges}}}", UNTYPED
        oids: set[int] = set()
        text = self._array(values, oids)
        if {converters.TIMESTAMP, converters.TIMESTAMPTZ} <= oids or {converters.TIME, _TIMETZ} <= oids:
            raise Misuse("apply() has passed a list of times with and without a time zone: give all of them one")
        if len(oids) == 1:
            return text, _ARRAYS.get(oids.pop(), UNTYPED)
        return text, UNTYPED

    def _array(self, values: list[Any], oids: set[int]) -> str:
        """Return an array's text, and add the types of its elements to ``oids``."""
        elements = []
        for value in values:
            if isinstance(value, list):
                elements.append(self._array(value, oids))
                continue
            text, oid = self.convert(value)
            if text is None:
                elements.append("NULL")
            else:
                elements.append(_quoted(text))
                oids.add(oid)
        return f"{{{','.join(elements)}}}"

    def _tuple(self, values: tuple[Any, ...]) -> tuple[str, int]:
        return f"({','.join(map(self._field, values))})", UNTYPED

    def _range(self, value: Any) -> tuple[str, int]:
        if value.is_empty:
            return "empty", UNTYPED
        opening, closing = value.bounds
        return f"{opening}{self._field(value.lower)},{self._field(value.upper)}{closing}", UNTYPED

    def _field(self, value: Any) -> str:
        """Return a field of a row, or a bound of a range."""
        text, _ = self.convert(value)
        if text is None:
            return ""
        return text if type(value) in (int, float) else _quoted(text)  # a point allows no quotes
