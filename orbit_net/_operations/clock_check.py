"""Compares a node's wall clock with those of the Raft voters, and of a report's caller. No I/O, and no clock."""

from __future__ import annotations

from math import isfinite
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Collection

    from orbit_net.model import NodeId

CALLER_TIME: Final = "orbit-caller-time"
"""The metadata key of ``GetReport`` for the caller's Unix time in seconds."""
_TOLERANCE: Final = 30.0
"""Seconds. The request's delay counts as an offset, so this is ten times the default timeout of a poll."""
_VOTER_TOLERANCE: Final = 10.0
"""Seconds, as in the alert ``OrbitClockOff``. No delay counts as an offset between voters."""


class VoterResponses(NamedTuple):
    """The voters that were ``silent``, and the seconds by which this node's clock is ahead of the others."""

    silent: frozenset[NodeId]
    clock_offset: float | None


def clock_warnings(caller_time: str | bytes | None, now: float) -> list[str]:
    """Return a warning if ``now`` is far from the caller's time. A missing or invalid time gives none."""
    try:
        offset = now - float(caller_time or "")
    except ValueError:
        return []
    if not isfinite(offset) or abs(offset) <= _TOLERANCE:
        return []
    return [f"{_described(offset)} that of the machine that runs this command: check NTP"]


def offset_from_majority(offsets: Collection[float]) -> float | None:
    """Return how far a clock is from a majority of all, given how far it is ahead of each other one.

    The clock itself belongs to that majority. So one wrong clock among three gives only that one an offset. Of two
    clocks, either may be the wrong one, and both get it.
    """
    if not offsets:
        return None
    others_needed = (len(offsets) + 1) // 2
    return sorted(offsets, key=abs)[others_needed - 1]


def voter_clock_warnings(offset: float | None) -> list[str]:
    """Return a warning if the result of :func:`offset_from_majority` is large."""
    if offset is None or abs(offset) <= _VOTER_TOLERANCE:
        return []
    return [f"{_described(offset)} the other Raft voters, so it may fire reminders at the wrong time: check NTP"]


def _described(offset: float) -> str:
    direction = "ahead of" if offset > 0 else "behind"
    return f"the node's clock is {abs(offset):.0f} s {direction}"
