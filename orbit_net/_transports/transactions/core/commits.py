"""The finished commits that a coordinator's log still lists, so that they can be reported after a restart.

Presumed abort is right for a participant that is in doubt, because a commit is only discarded once all participants
have acknowledged it. It is wrong for an application, which may ask at any time. So the log keeps its newest commits and
a *horizon*: it lists every commit whose number is at least the horizon. An unlisted transaction at or above the horizon
has certainly not committed. Below it, the outcome is unknown.

The coordinator retains its last 1,000 finished transactions, and the built-in logs keep the last 1,000 commits across a
restart. A transaction that may be an older commit is UNKNOWN. So is one from before the restart, if the log is your
own.
"""

from __future__ import annotations

import heapq
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from orbit_net._transports.transactions.transaction_id import TransactionId


RETAINED: Final = 1_000
"""Finished transactions that are retained for status queries."""
NUMBER_BITS: Final = 40
"""Bits of the transaction numbers reserved for each opening of the log: a million per second for twelve days."""


def first_number(opening: int) -> int:
    """Return the number of the first transaction after a log was opened for the given time."""
    return (opening << NUMBER_BITS) + 1


class RecentCommits:
    """The ``RETAINED`` finished commits with the highest numbers, and the ``horizon`` from which none is missing."""

    def __init__(self) -> None:
        self.horizon = 0
        self._added = 0
        self._heap: list[tuple[int, int, TransactionId]] = []

    def add(self, transaction_id: TransactionId) -> None:
        """Add a commit, and evict the lowest number if there are too many."""
        self._added += 1
        heapq.heappush(self._heap, (transaction_id.number, self._added, transaction_id))
        if len(self._heap) > RETAINED:
            evicted, _, _ = heapq.heappop(self._heap)
            self.raise_horizon(evicted + 1)

    def raise_horizon(self, number: int) -> None:
        """Record that commits below ``number`` may be missing."""
        self.horizon = max(self.horizon, number)

    def ids(self) -> tuple[TransactionId, ...]:
        """Return the commits in the order of their numbers."""
        return tuple(transaction_id for _, _, transaction_id in sorted(self._heap))

    def __repr__(self) -> str:
        return f"<RecentCommits of {len(self._heap)}, complete from {self.horizon}>"
