"""The questions of one link: numbered, queued, in flight. Pure state: no task, no clock.

    add ──▶ queued ──take──▶ in flight ──answered──▶ over
              ▲                  │ lost: may be repeated, attempts + 1
              └──────────────────┤
                                 └ lost: may not ──▶ over (failed)

A question is over exactly once, and leaves nothing behind then.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from orbit_net._cluster.actors.pending_invocation import PendingInvocation


class InFlight:
    """At most ``limit`` questions and, but for a single larger one, ``queue_limit`` queued bytes.

    Invariants: a number is in the queue or in flight, never in both; ``queued_size`` is the sum of the queue's sizes.
    """

    __slots__ = ("_flying", "_limit", "_queue", "_queue_limit", "_tries", "closed", "forsaken", "queued_size")

    def __init__(self, limit: int, queue_limit: int, tries: int) -> None:
        self._limit = limit
        self._queue_limit = queue_limit
        self._tries = tries
        self._queue: OrderedDict[int, PendingInvocation] = OrderedDict()
        self._flying: dict[int, PendingInvocation] = {}
        self.queued_size = 0
        self.closed = False
        """Whether no question will be added any more."""
        self.forsaken: deque[int] = deque()
        """The numbers of those whose callers were cancelled after they were sent; the peer has to be told."""

    def __len__(self) -> int:
        return len(self._queue) + len(self._flying)

    @property
    def queued(self) -> int:
        """How many wait to be sent."""
        return len(self._queue)

    def has_room(self, size: int) -> bool:
        """Whether a question of ``size`` bytes may be added."""
        # One that is larger than the whole limit has the queue to itself; it would wait for ever otherwise.
        return len(self) < self._limit and (not self._queue or self.queued_size + size <= self._queue_limit)

    def add(self, pending: PendingInvocation) -> None:
        """Queue a question under its message's number."""
        self._queue[pending.message.message_id] = pending
        self.queued_size += pending.size

    def take(self) -> PendingInvocation | None:
        """Return the next question to send, which is in flight from now on."""
        if not self._queue:
            return None
        number, pending = self._queue.popitem(last=False)
        self.queued_size -= pending.size
        self._flying[number] = pending
        return pending

    def answered(self, number: int) -> PendingInvocation | None:
        """Return the question that an answer belongs to, which is over; None for one that is not in flight."""
        return self._flying.pop(number, None)

    def withdraw(self, number: int) -> bool:
        """Forget a question that nobody waits for; return whether it was still queued, so that it was never sent."""
        pending = self._queue.pop(number, None)
        if pending is not None:
            self.queued_size -= pending.size
            return True
        pending = self._flying.pop(number, None)
        if pending is not None and not pending.over:
            self.forsaken.append(number)
        return False

    def lost(self) -> list[PendingInvocation]:
        """The connection is gone: return the questions that must fail, because they may have been carried out.

        Idempotent ones with tries left go back to the front of the queue, in their order.
        """
        self.forsaken.clear()
        failed = []
        again: list[PendingInvocation] = []
        for pending in self._flying.values():
            # The method may have run: only one that may run twice is asked again.
            if pending.idempotent and pending.message.attempts + 1 < self._tries:
                pending.again()
                again.append(pending)
            else:
                failed.append(pending)
        self._flying.clear()
        # To the front: they were asked before all that is queued, and their callers have waited longest.
        for pending in reversed(again):
            number = pending.message.message_id
            self._queue[number] = pending
            self._queue.move_to_end(number, last=False)
            self.queued_size += pending.size
        return failed

    def unsent(self) -> list[PendingInvocation]:
        """Take out and return everything that is queued: none of it was sent, even if its time has just run out."""
        found = list(self._queue.values())
        for pending in found:
            pending.submitted = False
        self._queue.clear()
        self.queued_size = 0
        return found

    def unread(self) -> list[PendingInvocation]:
        """Take out and return everything in flight: the peer ended in good order and has answered all that it read."""
        self.forsaken.clear()
        found = list(self._flying.values())
        self._flying.clear()
        return found
