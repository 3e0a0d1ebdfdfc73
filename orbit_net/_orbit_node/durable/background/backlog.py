"""Limits how many reminders a node runs concurrently, and queues the due reminders that must wait. No I/O.

A large batch of due reminders should not delay other reminders. So the limits apply to groups called *cohorts*:

- The reminders of one actor type that became due in the same second form a cohort.
- Each type has one more cohort for the reminders that are already ``_RECENT`` overdue when the node reads them.

A running reminder counts as *starting* at first, and as *slow* after that (:class:`Budget`). It stays starting for
longer while it waits for the CPU or for the directory. A slow reminder uses one unit of ``_CAPACITY`` if its actor is
on this node, and ``_LINK_COST`` units otherwise.

Even when its type is at its limit, a cohort with no running reminder may start one, so that every cohort makes
progress. This exception ends when seven eighths of the capacity are in use.

A reminder's method may run longer than the invocation timeout (30 s). After those 30 s, the reminder no longer counts
towards these limits. Its duration is then limited only by ``actors.max_turn``. The number of such reminders is limited
only by ``actors.max_actors``, because each one keeps an actor active.

At most 512 reminders may be starting, of which 256 from one cohort.
"""

from __future__ import annotations

from collections import Counter, deque
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from orbit_net._actors.state.store import Due

PAGE: Final = 256
"""Index entries in one read, and in the queue of one cohort."""
_RECENT: Final = 5_000
"""Milliseconds for which a due reminder belongs to the cohort of its second."""
_MAX_STARTING: Final = 512
_CAPACITY: Final = 6_144
_LINK_COST: Final = 8
"""The cost of an invocation that may be pending on a link. At most 768 fit, which leaves a quarter of a link's default
``max_pending`` to other calls.
"""


class Cohort(NamedTuple):
    """The reminders of one actor type that became due in the same second, or all its older ones (``second`` 0)."""

    actor_type: str
    second: int


def cohort_of(actor_type: str, due: int, now: int) -> Cohort:
    """Return the cohort of a due reminder."""
    return Cohort(actor_type, due // 1_000 if now - due < _RECENT else 0)


class Permit:
    """One invocation's share of a :class:`Budget`."""

    __slots__ = ("cohort", "cost", "is_starting")

    def __init__(self, cohort: Cohort) -> None:
        self.cohort = cohort
        self.cost = _LINK_COST
        self.is_starting = True


class Budget:
    """Limits the reminder invocations of a node, so that no cohort and no type can take all of its capacity.

    An invocation is *starting* at first, when it mostly works on the store; few may be. One that turns out to be slow
    makes way for the next, and counts only against the larger capacity that bounds memory.

    Both limits are dynamic thresholds, as in a switch's shared buffer (Choudhury and Hahne, 1998): a cohort's limit is
    proportional to the unused capacity, so some remains for the next cohort. Alone, a cohort gets half of the starting
    invocations and 60 % of the capacity, and a type gets 75 %.
    """

    def __init__(self) -> None:
        self._starting = self._used = 0
        self._starting_by: Counter[Cohort] = Counter()
        self._used_by: Counter[Cohort | str] = Counter()

    def admits(self, cohort: Cohort) -> bool:
        """Return whether an invocation of this cohort may start."""
        if self._starting_by[cohort] >= _MAX_STARTING - self._starting:
            return False
        free, own = _CAPACITY - self._used, self._used_by[cohort]
        if not own and free > _CAPACITY // 8:
            return True  # every cohort makes progress, even if its type is at its limit
        return free >= _LINK_COST and own + self._used_by[cohort.actor_type] < 3 * free

    def acquire(self, cohort: Cohort) -> Permit:
        """Count a starting invocation."""
        permit = Permit(cohort)
        self._count(permit, 1)
        return permit

    def mark_slow(self, permit: Permit, *, is_local: bool) -> None:
        """Count an invocation as slow. ``is_local`` is whether its actor is on this node."""
        self._count(permit, -1)
        permit.is_starting, permit.cost = False, 1 if is_local else _LINK_COST
        self._count(permit, 1)

    def release(self, permit: Permit) -> None:
        """Stop counting an invocation."""
        self._count(permit, -1)

    def _count(self, permit: Permit, sign: int) -> None:
        cohort, cost, starting = permit.cohort, sign * permit.cost, sign * permit.is_starting
        self._starting += starting
        self._used += cost
        self._starting_by[cohort] += starting
        self._used_by[cohort] += cost
        self._used_by[cohort.actor_type] += cost
        if not self._used_by[cohort]:
            del self._used_by[cohort], self._starting_by[cohort]
        if not self._used_by[cohort.actor_type]:
            del self._used_by[cohort.actor_type]


class Backlog:
    """The waiting reminders of one cohort: one page in memory, and the range of the index that has the rest."""

    __slots__ = ("actors", "queue", "unread")

    def __init__(self) -> None:
        self.queue: deque[Due] = deque()
        self.actors: set[str] = set()
        """The actors in ``queue``."""
        self.unread: tuple[Due, Due] | None = None
        """The range of the other entries: after the first, up to and including the second."""

    def has(self, entry: Due) -> bool:
        """Return whether an entry of the cohort's type is queued, or will be read."""
        return entry.actor in self.actors or (self.unread is not None and self.unread[0] < entry <= self.unread[1])

    def add(self, entry: Due) -> None:
        """Queue an entry or extend the range. One before the range is left to a later pass over the index."""
        if self.unread is not None:
            self.unread = self.unread[0], max(self.unread[1], entry)
        elif len(self.queue) < PAGE:
            self.push(entry)
        elif entry > self.queue[-1]:
            self.unread = self.queue[-1], entry

    def push(self, entry: Due) -> None:
        """Queue an entry."""
        self.queue.append(entry)
        self.actors.add(entry.actor)

    def pop(self) -> Due:
        """Remove and return the next entry."""
        entry = self.queue.popleft()
        self.actors.discard(entry.actor)
        return entry
