"""The turns of the Prepares for one actor.

The database wakes a waiter at once and in order, but that wait takes a thread. The lock's holder may need a thread for
its next actor, and would get none before the waiters have timed out. So each Prepare joins its actor's queue here, and
only the first goes to the database. It waits there if less than half of the threads do. Otherwise it only tries the
lock: after a decision of this process on that actor, and with a backoff.

No Prepare overtakes another in this process. A coordinator may send those of all its actors at once, so two
transactions would deadlock if they were in a different order for two actors.

But the first may hang, on a silent connection or while it connects. So once its attempt is slow, the next one *tries*
the lock. That overtakes no Prepare which has reached the database, since PostgreSQL grants no lock past a waiter.

The ``lock_timeout`` starts when a Prepare joins its queue. It starts again when an earlier one gets the lock, and with
each commit on that actor. So no Prepare times out on a busy actor, and all in the queue of a stuck one do. An abort
does not restart it, since that would prolong a deadlock with each of its victims.

A single thread has no half. It may wait while no other transaction has a vote or a Prepare in this process, since
trying alone would never win against the waiters of other processes.
"""

from __future__ import annotations

from math import inf
from threading import Semaphore
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._base.aio.tasks import Signal
from orbit_net._transports.common.postgres.errors import LOCK_NOT_AVAILABLE
from orbit_net._transports.transactions.postgres.preparation import conflict

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit_net._transports.transactions.core.messages import TransactionVote
    from orbit_net._transports.transactions.postgres.preparation import Preparation

_FIRST_PAUSE: Final = 0.005
"""Seconds before the first retry: about the time for which a transfer holds an actor."""
_MAX_PAUSE: Final = 0.25
"""Maximum seconds between retries, each of which costs two round trips."""
_SLOW: Final = 0.25
"""Seconds after which an attempt is slow. The next Prepare may then overtake it, which risks a deadlock."""


class _Turn:
    """A Prepare's place in a queue. ``slow_at`` is the time from which its running attempt is slow."""

    __slots__ = ("slow_at", "wake_up")

    def __init__(self) -> None:
        self.slow_at = inf
        self.wake_up = Signal()


class _Queue:
    """The Prepares of one actor that have yet to get its lock, and the time at which that was last seen to move on."""

    __slots__ = ("moved_at", "turns")

    def __init__(self, now: float) -> None:
        self.turns: dict[Preparation, _Turn] = {}
        self.moved_at = now

    def advance(self, now: float) -> tuple[Preparation | None, Preparation | None]:
        """Drop the Prepares that have got the lock. Return the first one, and the first whose attempt is not slow."""
        first = prompt = None
        holders = []
        for preparation, turn in self.turns.items():
            if preparation.has_lock:
                holders.append(preparation)
                continue
            first = first or preparation
            if now < turn.slow_at:
                prompt = preparation
                break
        for holder in holders:
            del self.turns[holder]
            self.moved_at = now
        return first, prompt


class ActorWaits:
    """The queues of one database, which has ``threads`` for its Prepares.

    Attributes:
        waiters: Has a unit for each thread that may wait in the database.
        queues: By the actor's lock. The coordinators' limits on their transactions bound them.
    """

    def __init__(self, threads: int, lock_timeout: float) -> None:
        self.waiters = Semaphore(max(threads // 2, 1))
        self.queues: dict[int, _Queue] = {}
        self._lock_timeout = lock_timeout

    async def run(
        self, preparation: Preparation, attempt: Callable[[], Awaitable[TransactionVote | None]]
    ) -> TransactionVote:
        """Wait for a Prepare's turn, and repeat it while its actor is in use, until it has a vote."""
        lock, now = preparation.lock, anyio.current_time()
        queue = self.queues[lock] = self.queues.get(lock) or _Queue(now)
        turn = queue.turns[preparation] = _Turn()
        try:
            return await self._repeat(preparation, attempt, queue, turn, now)
        finally:
            if queue.turns.pop(preparation, None) and preparation.has_lock:
                queue.moved_at = anyio.current_time()
            if queue.turns:
                self.wake(lock)
            if not queue.turns and self.queues.get(lock) is queue:
                del self.queues[lock]

    async def _repeat(
        self,
        preparation: Preparation,
        attempt: Callable[[], Awaitable[TransactionVote | None]],
        queue: _Queue,
        turn: _Turn,
        joined_at: float,
    ) -> TransactionVote:
        now, pause = joined_at, _FIRST_PAUSE
        while True:
            first, prompt = queue.advance(now)
            started_at = max(joined_at, queue.moved_at)
            deadline = started_at + self._lock_timeout
            # A duplicate must not wait behind those that wait for its original. Neither must one that had the lock.
            has_turn = preparation is first or preparation.is_known or preparation not in queue.turns
            preparation.is_last = now >= deadline
            preparation.wait = max(deadline - now, 0) if has_turn else 0
            timeout = _MAX_PAUSE  # a thread takes the lock unnoticed, so even those without a turn check again
            if has_turn or preparation is prompt or preparation.is_last:
                turn.slow_at = now + _SLOW
                vote = await attempt()
                turn.slow_at = inf
                if vote is not None and not (_has_timed_out(preparation, vote) and queue.moved_at > started_at):
                    return vote
                timeout, pause = pause, min(2 * pause, _MAX_PAUSE)
            with anyio.move_on_after(min(timeout, deadline - anyio.current_time())):
                await turn.wake_up.wait()
            now = anyio.current_time()

    def extend(self, lock: int) -> None:
        """Restart the timeouts of the Prepares that wait for a lock."""
        if lock in self.queues:
            self.queues[lock].moved_at = anyio.current_time()

    def wake(self, lock: int) -> None:
        """Have the next Prepare that waits for a lock try again."""
        if lock in self.queues:
            queue = self.queues[lock]
            _, prompt = queue.advance(anyio.current_time())
            if prompt is not None:
                queue.turns[prompt].wake_up.set()


def _has_timed_out(preparation: Preparation, vote: TransactionVote) -> bool:
    return not preparation.has_lock and vote == conflict(LOCK_NOT_AVAILABLE)
