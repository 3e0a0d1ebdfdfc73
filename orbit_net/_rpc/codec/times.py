"""Converts protobuf Timestamps and Durations to Python values, also those beyond ``datetime`` and ``timedelta``."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any, Final, NoReturn

from orbit_net.errors import DecodeError

if TYPE_CHECKING:
    from datetime import tzinfo


LONGEST: Final = 315_576_000_000
"""The most seconds of a Duration, either way: some 10,000 years."""

_FIRST: Final = -62_135_596_800
_LAST: Final = 253_402_300_799
_BILLION: Final = 1_000_000_000
EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


class NanoDatetime(datetime):
    """A datetime with ``nanosecond``, 0 to 999, beyond its microseconds.

    Copies, ``astimezone``, ``replace`` and adding or subtracting a timedelta keep it. Comparisons ignore it.
    """

    nanosecond = 0

    def __add__(self, other: timedelta) -> Any:
        return self._moved(super().__add__(other), getattr(other, "nanoseconds", 0))

    __radd__ = __add__

    def __sub__(self, other: Any) -> Any:
        return self._moved(super().__sub__(other), -getattr(other, "nanoseconds", 0))

    def astimezone(self, tz: tzinfo | None = None) -> Any:
        """Return the same instant in another time zone."""
        return self._moved(_rebuilt(datetime, self).astimezone(tz))

    def replace(self, *args: Any, **changes: Any) -> Any:
        """Return a datetime with other parts. A new ``microsecond`` replaces the whole fraction."""
        plain = _rebuilt(datetime, self).replace(*args, **changes)
        return plain if "microsecond" in changes else self._moved(plain)

    def _moved(self, result: Any, nanos: int = 0) -> Any:
        if not isinstance(result, datetime):
            return result
        micros, nanos = divmod(self.nanosecond + nanos, 1000)
        plain = _rebuilt(datetime, result)
        return _nano_datetime(plain + timedelta(0, 0, micros) if micros else plain, nanos)

    def __reduce_ex__(self, protocol: Any) -> tuple[Any, ...]:
        return *super().__reduce_ex__(protocol), {"nanosecond": self.nanosecond}

    def __repr__(self) -> str:
        return f"{super().__repr__()[:-1]}, nanosecond={self.nanosecond})"


class NanoTimedelta(timedelta):
    """A timedelta with ``nanoseconds``, -999 to 999, to be added. Copies keep it; arithmetic and comparisons do not."""

    nanoseconds = 0

    def __reduce__(self) -> tuple[Any, ...]:
        return *super().__reduce__(), {"nanoseconds": self.nanoseconds}

    def __repr__(self) -> str:
        return f"{super().__repr__()[:-1]}, nanoseconds={self.nanoseconds})"


class InvalidTime:
    """A Timestamp or Duration that is out of range. It can be encoded again; using it raises :class:`DecodeError`.

    ``parts`` are the seconds and nanos as they were received.
    """

    def __init__(self, kind: str, seconds: int, nanos: int) -> None:
        self.kind = kind
        self.parts = seconds, nanos

    def error(self) -> DecodeError:
        """Return the error that names the value."""
        return DecodeError(f"{self.kind}: seconds {self.parts[0]} with nanos {self.parts[1]} is out of range")

    def _fail(self, *_: object) -> NoReturn:
        raise self.error()

    __lt__ = __le__ = __gt__ = __ge__ = __add__ = __radd__ = __sub__ = __rsub__ = __neg__ = __abs__ = _fail
    __mul__ = __rmul__ = __truediv__ = __rtruediv__ = __floordiv__ = __rfloordiv__ = __mod__ = __rmod__ = _fail

    def __getattr__(self, name: str) -> Any:
        if not name.startswith("_") and (hasattr(datetime, name) or hasattr(timedelta, name)):
            self._fail()
        raise AttributeError(name)

    def __format__(self, spec: str) -> str:
        return self._fail() if spec else repr(self)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, InvalidTime) and (self.kind, self.parts) == (other.kind, other.parts)

    def __hash__(self) -> int:
        return hash(self.parts)

    def __repr__(self) -> str:
        return f"InvalidTime({self.kind!r}, seconds={self.parts[0]}, nanos={self.parts[1]})"


def _rebuilt(cls: Any, at: datetime) -> Any:
    return cls(at.year, at.month, at.day, at.hour, at.minute, at.second, at.microsecond, at.tzinfo, fold=at.fold)


def _nano_datetime(plain: datetime, nanosecond: int) -> datetime:
    value: NanoDatetime = _rebuilt(NanoDatetime, plain)
    value.nanosecond = nanosecond
    return value


def timestamp_value(seconds: int, nanos: int) -> Any:
    """Return the datetime of a Timestamp, or an :class:`InvalidTime`."""
    if not (_FIRST <= seconds <= _LAST and 0 <= nanos < _BILLION):
        return InvalidTime("Timestamp", seconds, nanos)
    plain = EPOCH + timedelta(0, seconds, nanos // 1000)
    return _nano_datetime(plain, nanos % 1000) if nanos % 1000 else plain


def duration_value(seconds: int, nanos: int) -> Any:
    """Return the timedelta of a Duration, or an :class:`InvalidTime` if duration.proto does not allow its parts."""
    if abs(nanos) >= _BILLION or abs(seconds) > LONGEST or seconds < 0 < nanos or nanos < 0 < seconds:
        return InvalidTime("Duration", seconds, nanos)
    # Towards zero on both sides: a plain // would make of -1 ns a whole microsecond.
    micros = nanos // 1000 if nanos >= 0 else -(-nanos // 1000)
    if not nanos % 1000:
        return timedelta(0, seconds, micros)
    value = NanoTimedelta(0, seconds, micros)
    value.nanoseconds = nanos - micros * 1000
    return value


def timestamp_parts(value: Any) -> tuple[int, int]:
    """Return the seconds and nanos of a datetime that has a time zone. Raises :class:`ValueError` otherwise."""
    nanosecond = 0
    if value.__class__ is not datetime:
        if isinstance(value, InvalidTime) and value.kind == "Timestamp":
            return value.parts
        if not isinstance(value, datetime):
            raise ValueError(f"expected a datetime, not {type(value).__name__}")
        nanosecond = getattr(value, "nanosecond", 0)  # pandas uses the same name
        value = _rebuilt(datetime, value)
    if value.tzinfo is None:
        raise ValueError("datetime must be timezone aware")
    since = value - EPOCH
    return since.days * 86400 + since.seconds, since.microseconds * 1000 + nanosecond


def duration_parts(value: Any) -> tuple[int, int]:
    """Return the seconds and nanos of a timedelta. Raises :class:`ValueError` if it is too long for a Duration."""
    if value.__class__ is timedelta:
        nanos = value.microseconds * 1000
    elif isinstance(value, InvalidTime) and value.kind == "Duration":
        return value.parts
    elif isinstance(value, timedelta):
        nanos = value.microseconds * 1000 + getattr(value, "nanoseconds", 0)  # pandas uses the same name
    else:
        raise ValueError(f"expected a timedelta, not {type(value).__name__}")
    seconds = value.days * 86400 + value.seconds
    # Python has -1.5 s as -2 s and +500,000 µs; a Duration has it as -1 s and -500,000,000 ns (duration.proto).
    if seconds < 0 < nanos:
        seconds, nanos = seconds + 1, nanos - _BILLION
    if not -LONGEST <= seconds <= LONGEST:
        raise ValueError(f"the timedelta {value} is longer than a Duration can be ({LONGEST} seconds)")
    return seconds, nanos
