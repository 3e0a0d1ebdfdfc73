"""Formats latencies, ages, rates and counts for the output of the ``orbit-net`` command line."""

from __future__ import annotations

import math
from typing import Final

ABSENT: Final = "–"
"""The placeholder for an unknown value."""

_UNITS: Final = ((1.0, "s"), (1e-3, "ms"), (1e-6, "µs"))


def _digits(value: float) -> str:
    """Format a number with three significant digits."""
    if value >= 99.95:
        return f"{value:,.0f}"
    return f"{value:.1f}" if value >= 9.995 else f"{value:.2f}"


def latency(seconds: float | None) -> str:
    """Return a duration from microseconds to minutes, as ``1.23 ms``."""
    if seconds is None or not math.isfinite(seconds):
        return ABSENT
    # 0.9996 ms would be "1000 µs".
    size, unit = next((unit for unit in _UNITS if seconds >= unit[0] * 0.9995), _UNITS[-1])
    return f"{_digits(seconds / size)} {unit}"


def age(seconds: float | None) -> str:
    """Format an age, such as ``12 s``, ``3 min 20 s`` or ``2 d 4 h``."""
    if seconds is None or not math.isfinite(seconds):
        return ABSENT
    whole = max(0, int(seconds))
    for size, unit, smaller, part in ((86_400, "d", 3_600, "h"), (3_600, "h", 60, "min"), (60, "min", 1, "s")):
        if whole >= size:
            return f"{whole // size} {unit} {whole % size // smaller} {part}"
    return f"{whole} s"


def rate(a_second: float | None) -> str:
    """Format a rate per second."""
    if a_second is None or not math.isfinite(a_second):
        return ABSENT
    return "0" if a_second == 0 else _digits(a_second)


def count(number: int | None) -> str:
    """Format a count with thousands separators."""
    return ABSENT if number is None else f"{number:,}"
