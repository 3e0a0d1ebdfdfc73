"""Tracks the expiry times of etcd leases in a heap. The current time is an argument."""

from __future__ import annotations

import heapq
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterable


class LeaseClock:
    """The expiry time of each lease, on a monotonic clock. A renewal takes constant time.

    An expired lease is removed when it is returned, and the caller must then revoke it.
    """

    def __init__(self, ends: Iterable[tuple[int, float]] = ()) -> None:
        self._ends = dict(ends)
        # A renewal does not update the heap. The entry is pushed again when its old time is reached.
        self._due = [(end, lease) for lease, end in self._ends.items()]
        heapq.heapify(self._due)

    def __contains__(self, lease: int) -> bool:
        return lease in self._ends

    def __len__(self) -> int:
        return len(self._ends)

    def add(self, lease: int, end: float) -> None:
        """Add a lease that expires at ``end``."""
        self._ends[lease] = end
        heapq.heappush(self._due, (end, lease))
        if len(self._due) > 2 * len(self._ends) + 100:  # drop the entries of revoked leases
            self._due = [(end, lease) for lease, end in self._ends.items()]
            heapq.heapify(self._due)

    def renew(self, lease: int, end: float) -> None:
        """Extend a lease to ``end``, if that is later."""
        self._ends[lease] = max(end, self._ends[lease])

    def remove(self, lease: int) -> None:
        """Remove a lease, if it is present."""
        self._ends.pop(lease, None)

    def remaining(self, lease: int, now: float) -> float:
        """Return a lease's remaining seconds, or 0 if it has expired."""
        return max(0.0, self._ends.get(lease, now) - now)

    def next_end(self) -> float | None:
        """Return a lower bound for the next expiry, or None if there are no leases."""
        return self._due[0][0] if self._due else None

    def take_expired(self, now: float, limit: int) -> list[int]:
        """Remove and return up to ``limit`` expired leases."""
        expired: list[int] = []
        while self._due and self._due[0][0] <= now and len(expired) < limit:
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
