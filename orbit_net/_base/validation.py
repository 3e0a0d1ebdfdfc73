"""Validation of arguments and settings. Each error names the given value and what is allowed.

Durations are numbers of seconds or :class:`~datetime.timedelta`, and settings store them as floats. NaN, bools and
strings raise :class:`ConfigurationError`. So does infinity, unless the setting allows it. A call's timeout has a wider
range than other durations: it may also be zero or negative (already expired) or infinite (no deadline).
"""

from __future__ import annotations

import math
from datetime import timedelta
from numbers import Real
from typing import TYPE_CHECKING, Any, Final, TypeAlias, TypeVar

from grpclib.metadata import Deadline

from orbit_net._base.log.escape import LONGEST_RECORD, printable, quoted, without_keys
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Iterable


Kind = TypeVar("Kind")
Many = TypeVar("Many")

Timeout: TypeAlias = float | timedelta | None
"""A timeout argument: seconds, a timedelta, or None for the default."""

_DURATION_FORMS: Final = "as a number or a timedelta"
_LONGEST: Final = 100
"""Characters of an invalid value that an error shows."""

if TYPE_CHECKING:

    class Seconds:
        """The type of a field of settings: seconds or a timedelta may be given, and a float is read."""

        def __get__(self, owner: object, kind: type | None = None) -> float: ...

        def __set__(self, owner: Any, value: float | timedelta) -> None: ...

    class OptionalSeconds:
        """As :class:`Seconds`, or None."""

        def __get__(self, owner: object, kind: type | None = None) -> float | None: ...

        def __set__(self, owner: Any, value: float | timedelta | None) -> None: ...

    class WholeSeconds:
        """As :class:`Seconds`, of which an integer is read."""

        def __get__(self, owner: object, kind: type | None = None) -> int: ...

        def __set__(self, owner: Any, value: float | timedelta) -> None: ...

    class SecondsRange:
        """As :class:`Seconds`, for the least and the greatest of a range."""

        def __get__(self, owner: object, kind: type | None = None) -> tuple[float, float]: ...

        def __set__(self, owner: Any, value: tuple[float | timedelta, float | timedelta]) -> None: ...

    def seconds(default: float) -> Seconds:
        """Return the default of a field of that type."""

    def optional_seconds(default: float | None) -> OptionalSeconds:
        """Return the default of a field of that type."""

    def whole_seconds(default: int) -> WholeSeconds:
        """Return the default of a field of that type."""

    def seconds_range(low: float, high: float) -> SecondsRange:
        """Return the default of a field of that type."""

else:
    Seconds = WholeSeconds = float | timedelta
    OptionalSeconds = float | timedelta | None
    SecondsRange = tuple[float | timedelta, float | timedelta]

    def seconds(default: float) -> float:
        """Return the default of a field of that type."""
        return default

    optional_seconds = whole_seconds = seconds

    def seconds_range(low: float, high: float) -> tuple[float, float]:
        """Return the default of a field of that type."""
        return low, high


def shown(value: object, longest: int = 500) -> str:
    """Return a sanitized ``repr`` of a user's value or exception, truncated to ``longest`` characters.

    Never raises: it is used in error handlers, where a failing ``__repr__`` would take down a whole channel.
    """
    try:
        text = without_keys(quoted(value, LONGEST_RECORD))
    except Exception:  # noqa: BLE001 - even an int of 5,000 digits raises
        return f"<{type(value).__name__} that cannot be printed>"
    return printable(text if len(text) <= longest else f"{text[:longest]}…")


def invalid_argument(name: str, value: Any, allowed: str, *, secret: bool = False) -> ConfigurationError:
    """Return the error for an invalid argument. For a ``secret`` it shows only the type."""
    if not secret:
        text = shown(value, _LONGEST)
    elif isinstance(value, type):
        text = f"the class {value.__name__}"
    else:
        text = f"of type {type(value).__name__}"
    return ConfigurationError(f"{name} is {text}; it must be {allowed}")


def _as_float(value: Any) -> float:
    """Convert a number or timedelta to a float, and anything else to NaN."""
    if isinstance(value, timedelta):
        return value.total_seconds()
    # bool is a subclass of int, but never a valid value here.
    if not isinstance(value, bool) and isinstance(value, Real):
        try:
            return float(value)
        except OverflowError:
            return math.nan
    return math.nan


def duration(name: str, value: Any, *, zero: bool = False, endless: bool = False, optional: bool = False) -> float:
    """Validate a duration setting and return it in seconds.

    Args:
        name: The setting's name, for the error.
        value: A positive number of seconds, or a timedelta.
        zero: Also allow 0.
        endless: Also allow infinity.
        optional: Mention in the error that None is allowed. The caller handles None.
    """
    given = _as_float(value)
    if (given >= 0 if zero else given > 0) and (endless or given < math.inf):
        return given
    allowed = f"{'at least' if zero else 'above'} 0 seconds, {_DURATION_FORMS}"
    raise invalid_argument(name, value, f"{allowed}{', or None' if optional else ''}")


def settle(settings: Any, *names: str, zero: bool = False, endless: bool = False, optional: bool = False) -> None:
    """Validate duration fields of a frozen dataclass with :func:`duration`, and store them as floats."""
    for name in names:
        value = getattr(settings, name)
        if (value is None and optional) or (type(value) is float and 0 < value < math.inf):
            continue  # fast path
        text = f"{type(settings).__name__}.{name}"
        checked = duration(text, value, zero=zero, endless=endless, optional=optional)
        object.__setattr__(settings, name, checked)


def timeout_of(value: Any, name: str = "timeout") -> float:
    """Validate a call's timeout and return it in seconds. Zero or less means that it has expired.

    Hot paths call this only for NaN and for values that are not floats.
    """
    given = _as_float(value)
    if math.isnan(given):
        raise invalid_argument(name, value, f"seconds, {_DURATION_FORMS}")
    return given


def remaining(deadline: Any) -> float:
    """Return the seconds until a grpclib deadline, or 0 if it has expired."""
    if not isinstance(deadline, Deadline):
        raise invalid_argument(
            "deadline", deadline, "a grpclib.metadata.Deadline, such as Deadline.from_timeout(seconds)"
        )
    return deadline.time_remaining()


def whole(name: str, value: Any, least: int, most: int | None = None, *, optional: bool = False) -> None:
    """Check that a value is an integer from ``least`` to ``most``."""
    if isinstance(value, int) and not isinstance(value, bool) and least <= value and (most is None or value <= most):
        return
    if value is None and optional:
        return
    allowed = f"an integer of at least {least}" if most is None else f"an integer from {least} to {most}"
    raise invalid_argument(name, value, f"{allowed}{', or None' if optional else ''}")


def wholes(settings: Any, *names: str, least: int = 1) -> None:
    """Check fields of settings that are counts or bytes."""
    for name in names:
        whole(f"{type(settings).__name__}.{name}", getattr(settings, name), least)


def number(name: str, value: Any, least: float, most: float = math.inf, *, above: bool = False) -> None:
    """Check that a value is a finite number of at least ``least``, or above it, and at most ``most``."""
    # Reject a timedelta: these are counts, factors and ratios.
    given = math.nan if isinstance(value, timedelta) else _as_float(value)
    if (least < given if above else least <= given) and given <= most and given < math.inf:
        return
    if not above and most < math.inf:
        raise invalid_argument(name, value, f"a number from {least:g} to {most:g}")
    lower = f"above {least:g}" if above else f"of at least {least:g}"
    raise invalid_argument(name, value, f"a number {lower}{'' if most == math.inf else f' and at most {most:g}'}")


def instance(name: str, value: Any, kind: type[Kind], *, optional: bool = True) -> None:
    """Check that a value is a ``kind``, or None."""
    if not (isinstance(value, kind) or (optional and value is None)):
        # What is passed in place of a class that holds secrets is usually the secret itself.
        secret = getattr(kind, "_holds_secrets", False) and not isinstance(value, (int, type))
        raise invalid_argument(name, value, f"{_a(kind.__name__)}{', or None' if optional else ''}", secret=secret)


def capable(name: str, value: Any, methods: Iterable[str]) -> None:
    """Check that a value is None, or an object with these methods."""
    lacking = [] if value is None else [method for method in methods if not callable(getattr(value, method, None))]
    # A class has the methods too, but unbound.
    if lacking or isinstance(value, type):
        raise invalid_argument(
            name, value, f"an object with {' and '.join(f'{method}()' for method in methods)}, or None"
        )


def several(value: Many) -> Many | tuple[str, ...]:
    """Return an argument that lists strings. A single string counts as a list of one, and not of its letters."""
    if isinstance(value, str):
        return (value,) if value else ()
    return value


def _a(noun: str) -> str:
    return f"{'an' if noun[0] in 'AEIOU' else 'a'} {noun}"
