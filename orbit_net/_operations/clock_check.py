"""Compares a node's wall clock with that of the machine which requests its report. No I/O, and no clock."""

from __future__ import annotations

from math import isfinite
from typing import Final

CALLER_TIME: Final = "orbit-caller-time"
"""The metadata key of ``GetReport`` for the caller's Unix time in seconds."""
_TOLERANCE: Final = 30.0
"""Seconds. The request's delay counts as an offset, so this is ten times the default timeout of a poll."""


def clock_warnings(caller_time: str | bytes | None, now: float) -> list[str]:
    """Return a warning if ``now`` is far from the caller's time. A missing or invalid time gives none."""
    try:
        offset = now - float(caller_time or "")
    except ValueError:
        return []
    if not isfinite(offset) or abs(offset) <= _TOLERANCE:
        return []
    direction = "ahead of" if offset > 0 else "behind"
    return [
        f"the node's clock is {abs(offset):.0f} s {direction} that of the machine that runs this command: check NTP"
    ]
