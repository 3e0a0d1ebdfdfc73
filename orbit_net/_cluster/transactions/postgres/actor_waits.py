"""The Prepares that wait for an actor which another transaction has locked.

The database wakes a waiter at once and in order, but that wait takes a thread. The lock's holder may need a thread for
its next actor, and would get none before the waiters have timed out. So at most half of the threads wait in the
database. Any other Prepare only tries the lock, and if that fails, it queues here without a thread.

The first of each actor's queue tries again: after a decision of this process on that actor, and otherwise with a
backoff. It waits in the database as soon as it may. Its ``lock_timeout`` starts when it becomes the first, and
again with each commit on that actor: the Prepares have no order during their attempts, so one may be overtaken often.
An abort does not restart it, since that would prolong a deadlock with each of its victims.

A single thread has no half. It may wait while no other transaction has a vote or a Prepare in this process, since
trying alone would never win against the waiters of other processes.
"""

from __future__ import annotations

from collections import deque
from math import inf
from threading import Semaphore
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._base.aio.tasks import Signal
from orbit_net._cluster.postgres.errors import LOCK_NOT_AVAILABLE
from orbit_net._cluster.transactions.postgres.preparation import conflict

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit_net._cluster.transactions.core.messages import TransactionVote
    from orbit_net._cluster.transactions.postgres.preparation import Preparation

_FIRST_PAUSE: Final = 0.005
"""Seconds before the first retry: about the time for which a transfer holds an actor."""
_MAX_PAUSE: Final = 0.25
"""Maximum seconds between retries, each of which costs two round trips."""


class ActorWaits:
    """The queues of one database, which has ``threads`` for its Prepares.

    Attributes:
        waiters: Has a unit for each thread that may wait in the database.
        queues: By the actor's lock. A Prepare leaves its queue during each attempt, which may wait for long.
        deadlines: Of each Prepare that is being repeated, on the event loop's clock.
    """

    def __init__(self, threads: int, lock_timeout: float) -> None:
        self.waiters = Semaphore(max(threads // 2, 1))
        self.queues: dict[int, deque[Signal]] = {}
        self.deadlines: dict[Preparation, float] = {}
        self._lock_timeout = lock_timeout

    async def retry(
        self, preparation: Preparation, attempt: Callable[[], Awaitable[TransactionVote | None]]
    ) -> TransactionVote:
        """Repeat a Prepare that has found its actor in use, until it has a vote."""
        self.deadlines[preparation] = inf
        try:
            await self._pause(preparation.lock, _FIRST_PAUSE, is_first=False)
            self.deadlines[preparation] = anyio.current_time() + self._lock_timeout
            return await self._repeat(preparation, attempt)
        finally:
            del self.deadlines[preparation]

    async def _repeat(
        self, preparation: Preparation, attempt: Callable[[], Awaitable[TransactionVote | None]]
    ) -> TransactionVote:
        pause = _FIRST_PAUSE
        while True:
            deadline = self.deadlines[preparation]
            preparation.wait = max(deadline - anyio.current_time(), 0)
            preparation.is_last = not preparation.wait
            vote = await attempt()
            has_timed_out = not preparation.has_lock and vote == conflict(LOCK_NOT_AVAILABLE)
            if vote is not None and not (has_timed_out and self.deadlines[preparation] > deadline):
                return vote
            pause = min(2 * pause, _MAX_PAUSE, max(self.deadlines[preparation] - anyio.current_time(), 0))
            await self._pause(preparation.lock, pause, is_first=True)

    async def _pause(self, lock: int, seconds: float, *, is_first: bool) -> None:
        """Join an actor's queue at either end, and leave it as the first, after a pause or a :meth:`wake`."""
        queue, turn = self.queues.setdefault(lock, deque()), Signal()
        queue.insert(0 if is_first else len(queue), turn)
        try:
            while True:
                with anyio.move_on_after(seconds if queue[0] is turn else _MAX_PAUSE):
                    await turn.wait()
                if queue[0] is turn:
                    return
        finally:
            queue.remove(turn)
            if not queue:
                del self.queues[lock]

    def extend(self, lock: int) -> None:
        """Restart the timeouts of the Prepares that wait for a lock."""
        for preparation in self.deadlines:
            if preparation.lock == lock:
                self.deadlines[preparation] = anyio.current_time() + self._lock_timeout

    def wake(self, lock: int) -> None:
        """Have the first Prepare that waits for a lock try again."""
        if lock in self.queues:
            self.queues[lock][0].set()
