"""The time by which idempotency keys expire. It must never jump forward, because that would end keys early.

A leader estimates this *key time* once a term, and continues it by its monotonic clock. So a step of a wall clock
changes nothing while the nodes run. The estimate is the later of two lower bounds:

1. The last stamp that the member has applied, plus the time since then. This is exact on a member that was running.
2. The earliest of the members' wall clocks, less the *lag*. This counts the time for which the member, or the whole
   group, was stopped. One member whose clock is ahead cannot raise it.

The lag is how far the key time is behind the latest of those clocks, as after a step forward or a suspended machine.
The leader stores it in a row. Otherwise the next start would make up for the step, and so shorten the newer keys.

If a clock is wrong, keys can therefore hold longer. They end early only if all clocks that a leader knows are ahead
when their nodes start, which looks like a long stop.
"""

from __future__ import annotations

import re
import time
from typing import TYPE_CHECKING, Any, Final

from orbit_net._base.aio.backend import current_backend
from orbit_net._base.strict_json import read_own_json, write_json

if TYPE_CHECKING:
    from collections.abc import Mapping

CLOCK_KEY: Final = "orbit-raft-clock"
"""The metadata key in which both ends of an ``Exchange`` stream send their :func:`wall_time`."""
_TIME: Final = re.compile(r"[0-9]{1,15}")
LAG_ROW: Final = "key-time/1"
"""The row of format 1, with the lag and the key time at which that was measured, both in milliseconds."""
_TOLERANCE: Final = 1_000
"""Milliseconds by which the stored lag may be off. Clocks that differ by less cost no entry."""


class KeyClock:
    """One member's view of the key time, in milliseconds. ``row`` is the text of :data:`LAG_ROW`, or None.

    Each clock is kept as its offset from this member's monotonic clock.
    """

    def __init__(self) -> None:
        self._walls: dict[str, int] = {}
        self._last_stamp: int | None = None
        self._term = 0
        self._in_term = 0

    def report(self, member: str, wall: int) -> None:
        """Record a member's wall clock: the own one at the start, and a peer's when it connects."""
        self._walls[member] = wall - _monotonic()

    def observe(self, stamp: int) -> None:
        """Record the time in an entry that is being applied."""
        self._last_stamp = stamp - _monotonic()

    def estimate(self, row: str | None) -> int:
        """Return the key time, or an earlier one."""
        lag, measured_at = _read(row)
        offset = min(self._walls.values()) - lag
        if self._last_stamp is not None:
            offset = max(offset, self._last_stamp)
        return max(_monotonic() + offset, measured_at)

    def now(self, term: int, row: str | None) -> int:
        """Return the key time of the leader of ``term``, which has applied the entries of earlier terms."""
        if term != self._term:
            self._term = term
            self._in_term = self.estimate(row) - _monotonic()
        return _monotonic() + self._in_term

    def outdated_row(self, now: int, row: str | None) -> str | None:
        """Return the new text of the row, if the lag at the key time ``now`` differs from the stored one."""
        latest = max(wall_time(), _monotonic() + max(self._walls.values()))
        lag = max(0, latest - now)
        stored, _ = _read(row)
        return write_json([lag, now]) if abs(lag - stored) > _TOLERANCE else None


def wall_time() -> int:
    """Return this machine's wall clock, in Unix milliseconds."""
    return time.time_ns() // 1_000_000


def wall_time_in(metadata: Mapping[str, Any]) -> int | None:
    """Return the wall clock in a member's metadata, or None if it has no valid one."""
    text = metadata.get(CLOCK_KEY, "")
    return int(text) if _TIME.fullmatch(text) else None


def lag_in(row: str | None) -> int:
    """Return the milliseconds by which the key time is behind the wall clock, given the text of :data:`LAG_ROW`."""
    lag, _ = _read(row)
    return lag


def _monotonic() -> int:
    return int(current_backend().clock() * 1_000)


def _read(row: str | None) -> tuple[int, int]:
    if row is None:
        return 0, 0
    lag, measured_at = read_own_json(row)
    return lag, measured_at
