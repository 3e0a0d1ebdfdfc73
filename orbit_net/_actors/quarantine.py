"""Temporarily rejects calls of a method that has blocked the event loop for so long that the node lost its lease.

This module does no I/O.

The call that cost the lease is retried at most once. The quarantine applies to that method on that actor, and grows
with each further loss:

- The first lasts as long as the method blocked, but at most 5 s.
- The second lasts ten times as long as the method blocked, such as 200 s after a block of 20 s.
- Each further one is twice as long, up to an hour.

A reminder that costs the lease is delayed in the same way, but on all nodes. A block of over 1 s is logged in any case.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit_net._base.lru import BoundedDict

if TYPE_CHECKING:
    from orbit_net.model import AddressableReference

_MAX_FIRST: Final = 5.0
_MAX_BACKOFF: Final = 3_600.0


def backoff_after(blocked: float, earlier: int) -> float:
    """Return the seconds until a method may run again that has blocked so long, after ``earlier`` such failures.

    The first is short, because a process that was paused during the method looks the same.
    """
    return min(5 * blocked * 2.0 ** min(earlier, 10), _MAX_BACKOFF) if earlier else min(blocked, _MAX_FIRST)


class Quarantine:
    """One node's backed-off methods. ``entries`` has the end and the count of their backoffs, by actor and method."""

    def __init__(self) -> None:
        self.entries: BoundedDict[tuple[AddressableReference, str], tuple[float, int]] = BoundedDict(1_024)

    def add(self, reference: AddressableReference, method: str, blocked: float, now: float) -> float:
        """Back a method off, and return for how many seconds."""
        end, count = self.entries.get((reference, method), (now, 0))
        earlier = count if now - end < _MAX_BACKOFF else 0
        seconds = backoff_after(blocked, earlier)
        self.entries[reference, method] = now + seconds, earlier + 1
        return seconds

    def holds(self, reference: AddressableReference, method: str, now: float) -> bool:
        """Return whether a method must not start yet."""
        return now < self.entries.get((reference, method), (now, 0))[0]
