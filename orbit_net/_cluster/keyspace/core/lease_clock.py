"""When each lease runs out. Pure: the time is an argument."""

from __future__ import annotations

import heapq
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterable


class LeaseClock:
    """The ends of leases, in the seconds of any clock that does not go back; a renewal costs the same among millions.

    One that has run out is no longer here: whoever has taken it out sees to it that it ends.
    """

    def __init__(self, ends: Iterable[tuple[int, float]] = ()) -> None:
        self._ends = dict(ends)
        # Renewals do not move a lease here: it finds out that it has more time when its old time has come.
        self._due = [(end, lease) for lease, end in self._ends.items()]
        heapq.heapify(self._due)

    def __contains__(self, lease: int) -> bool:
        return lease in self._ends

    def __len__(self) -> int:
        return len(self._ends)

    def add(self, lease: int, end: float) -> None:
        """Take a lease in."""
        self._ends[lease] = end
        heapq.heappush(self._due, (end, lease))
        if len(self._due) > 2 * len(self._ends) + 100:  # of leases that have ended long before their time
            self._due = [(end, lease) for lease, end in self._ends.items()]
            heapq.heapify(self._due)

    def renew(self, lease: int, end: float) -> None:
        """Let a lease that is here run until ``end``, if that is later."""
        self._ends[lease] = max(end, self._ends[lease])

    def remove(self, lease: int) -> None:
        """Forget a lease, which may have been taken out."""
        self._ends.pop(lease, None)

    def remaining(self, lease: int, now: float) -> float:
        """Return the seconds that a lease has left; 0 for one that has run out."""
        return max(0.0, self._ends.get(lease, now) - now)

    def next_end(self) -> float | None:
        """Return when to look again: nothing runs out before."""
        return self._due[0][0] if self._due else None

    def take_expired(self, now: float, most: int) -> list[int]:
        """Take out what has run out, at most so many."""
        expired: list[int] = []
        while self._due and self._due[0][0] <= now and len(expired) < most:
            _, lease = heapq.heappop(self._due)
            end = self._ends.get(lease)
            if end is None:
                continue
            if end <= now:
                del self._ends[lease]
                expired.append(lease)
            else:
                heapq.heappush(self._due, (end, lease))
        return expired

    def __repr__(self) -> str:
        return f"<LeaseClock of {len(self)}>"
