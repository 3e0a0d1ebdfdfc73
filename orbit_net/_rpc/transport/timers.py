"""Deadlines of many calls by one task.

A cancel scope with a deadline around each operation would cost more than the call's own work, and held between two
calls of the user it would corrupt the scope stack. So a deadline is an entry in a heap; when it is due, its target's
``expire()`` is called, which must not block. Nothing of the event loop is armed or disarmed for it.
"""

from __future__ import annotations

from heapq import heapify, heappop, heappush
from itertools import count
from typing import TYPE_CHECKING, Any, Protocol, TypeAlias

import anyio

from orbit_net._base.aio.backend import current_backend
from orbit_net._base.aio.lifecycle import opened_elsewhere
from orbit_net._base.public import set_module

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._base.aio.backend import Backend, Wakeup


class Expiring(Protocol):
    """What a timer ends."""

    def expire(self) -> None:
        """Take notice that the time is up; called once, from the timer's task."""


Timer: TypeAlias = "list[Any]"
"""One entry, for :meth:`Timers.cancel`: its time, its place in the order of adding, its target or None.

Lists are compared without a call of Python, objects with an order of their own are not: a heap of those was the dearest
part of a deadline.
"""


@set_module("orbit_net.net")
class Timers:
    """A heap of timers in the event loop's time, and the task that waits for the first.

    :meth:`cancel` takes the target out and leaves the entry to be dropped later. Such entries never outnumber the live
    ones by more than a constant: the heap is rebuilt then, so adding and cancelling cost O(log n) amortised, and memory
    follows the calls that are really open.
    """

    __slots__ = (
        "_backend",
        "_changed",
        "_heap",
        "_live",
        "_order",
        "_sleeping_until",
        "new_scope",
        "new_wakeup",
        "now",
    )

    def __init__(self) -> None:
        self.now: Callable[[], float] = anyio.current_time
        """The event loop's time, which every call with a deadline asks for several times."""
        self.new_scope: Callable[[], anyio.CancelScope] = anyio.CancelScope
        """Makes a cancel scope, for what has to wait itself."""
        self.new_wakeup: Callable[[], Wakeup] = anyio.Event
        """Makes what one task waits for. Until :meth:`run`, all three find out anew which event loop runs."""
        self._backend: Backend | None = None
        self._heap: list[Timer] = []
        self._live = 0
        self._order = count()
        self._changed: Wakeup | None = None
        self._sleeping_until = float("inf")

    def __len__(self) -> int:
        return self._live

    def add(self, when: float, target: Expiring) -> Timer:
        """Have ``target.expire()`` called at ``when`` (:attr:`now` plus seconds)."""
        timer = [when, next(self._order), target]
        heappush(self._heap, timer)
        self._live += 1
        # Most deadlines are later than the one that is waited for: they cost a push and wake nobody.
        if when < self._sleeping_until and self._changed is not None:
            self._changed.set()
        return timer

    def check_home(self, kind: str) -> None:
        """Raise :class:`ConfigurationError` in another event loop, where no time passes for what has these timers."""
        if self._backend is not None and not self._backend.is_here():
            raise opened_elsewhere(kind)

    def cancel(self, timer: Timer) -> None:
        """Forget a timer; no effect on one that is over."""
        if timer[2] is None:
            return
        # To take it out of the middle of a heap costs O(n), and most calls end before their deadline.
        timer[2] = None
        self._live -= 1
        heap = self._heap
        if len(heap) > 2 * self._live + 64:
            heap[:] = [kept for kept in heap if kept[2] is not None]
            heapify(heap)

    async def run(self) -> None:
        """Wait and expire, until cancelled."""
        here = self._backend = current_backend()
        self.now, self.new_scope, self.new_wakeup = here.clock, here.new_scope, here.new_wakeup
        try:
            while True:
                self._expire(self.now())
                changed = self._changed = self.new_wakeup()
                if not self._heap:
                    self._sleeping_until = float("inf")
                    await changed.wait()
                    continue
                self._sleeping_until = self._heap[0][0]
                with self.new_scope(deadline=self._sleeping_until):
                    await changed.wait()
        finally:
            self._changed = None
            self.now, self.new_scope, self.new_wakeup = anyio.current_time, anyio.CancelScope, anyio.Event

    def _expire(self, now: float) -> None:
        heap = self._heap
        while heap and (heap[0][2] is None or heap[0][0] <= now):
            timer = heappop(heap)
            target, timer[2] = timer[2], None
            if target is not None:
                self._live -= 1
                target.expire()
