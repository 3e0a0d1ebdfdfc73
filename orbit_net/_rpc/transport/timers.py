"""The deadlines of many calls, kept in one heap and served by one task.

When a deadline expires, the task calls ``expire()`` on the object that the deadline was set for.

Cancel scopes are not used for deadlines. A scope for each operation would cost more than a small call.

A single scope for the whole call would not work either, because a task must exit its scopes in the reverse order of
entering them. The call's scope would stay open while the program's own code runs. That code could break the order, for
example by starting a call inside its own timeout block, and ending the call after that block.
"""

from __future__ import annotations

import sys
from heapq import heapify, heappop, heappush
from itertools import count
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeAlias

import anyio

from orbit_net._base.aio.backend import current_backend, is_loop_shutdown, running_loop, wake_time
from orbit_net._base.aio.lifecycle import opened_elsewhere

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._base.aio.backend import EventLoop, Wakeup

_IN_BROWSER: Final = sys.platform == "emscripten"


class Expiring(Protocol):
    """The target of a timer."""

    def expire(self) -> None:
        """Handle the deadline's expiry. Called once, from the timer task; must not block."""


Timer: TypeAlias = "list[Any]"
"""A heap entry: deadline, sequence number, and target or None. A list, because lists are compared in C."""


class Timers:
    """A heap of deadlines in event loop time, and the task that expires them.

    Cancelled entries are removed lazily. The heap is rebuilt when they outnumber the live ones, so adding and
    cancelling cost amortized O(log n), and memory is proportional to the open calls.
    """

    __slots__ = (
        "_backend",
        "_callback",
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
        """Returns the event loop's time."""
        self.new_scope: Callable[[], anyio.CancelScope] = anyio.CancelScope
        """Creates a cancel scope."""
        self.new_wakeup: Callable[[], Wakeup] = anyio.Event
        """Creates a single-waiter event. While :meth:`run` runs, these three are the backend's faster native ones."""
        self._backend: EventLoop | None = None
        self._heap: list[Timer] = []
        self._live = 0
        self._order = count()
        self._changed: Wakeup | None = None
        self._sleeping_until = float("inf")
        self._callback: Any = None
        """The handle of the event loop's callback that has replaced the task."""

    def __len__(self) -> int:
        return self._live

    def add(self, when: float, target: Expiring) -> Timer:
        """Call ``target.expire()`` at the event loop time ``when``."""
        timer = [when, next(self._order), target]
        heappush(self._heap, timer)
        self._live += 1
        # Most deadlines are later than the earliest one, and need no wake-up.
        if when < self._sleeping_until:
            if self._changed is not None:
                self._changed.set()
            elif self._callback is not None:
                self._schedule(when)
        return timer

    def is_home(self) -> bool:
        """Return whether the caller is on the event loop that runs these timers, or none runs them yet."""
        return self._backend is None or self._backend.is_here()

    def hand_over(self, function: Callable[[], object]) -> bool:
        """If the caller is outside the running event loop of these timers, schedule ``function()`` and return True."""
        return self._backend is not None and self._backend.hand_over(function)

    def check_home(self, kind: str) -> None:
        """Raise :class:`ConfigurationError` if the caller is not on the event loop that runs these timers."""
        if self._backend is not None and not self._backend.is_here():
            raise opened_elsewhere(kind)

    def cancel(self, timer: Timer) -> None:
        """Cancel a timer. No effect if it has expired or was cancelled."""
        if timer[2] is None:
            return
        # Removal from the middle of a heap is O(n), and most calls end before their deadline.
        timer[2] = None
        self._live -= 1
        heap = self._heap
        if len(heap) > 2 * self._live + 64:
            heap[:] = [kept for kept in heap if kept[2] is not None]
            heapify(heap)

    async def run(self) -> None:
        """Expire each timer when its deadline arrives, until cancelled."""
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
                self._sleeping_until = wake_time(self._heap[0][0], self.now())
                if _IN_BROWSER:  # Pyodide's call_at raises for a time that has just passed, so a scope may never expire
                    alarm = running_loop().call_later(max(0, self._sleeping_until - self.now()), changed.set)
                    await changed.wait()
                    alarm.cancel()
                    continue
                with self.new_scope(deadline=self._sleeping_until):
                    await changed.wait()
        except BaseException as error:
            # asyncio has cancelled all tasks. Calls from their cleanup still need deadlines, or the exit could hang.
            if is_loop_shutdown(error) and not error.args:  # a cancel scope, as of close(), gives a message
                self._schedule(here.clock())
            raise
        finally:
            self._changed = None
            self.now, self.new_scope, self.new_wakeup = anyio.current_time, anyio.CancelScope, anyio.Event

    def _schedule(self, when: float) -> None:
        here = self._backend
        assert here is not None
        assert here.call_at is not None
        if self._callback is not None:
            self._callback.cancel()
        self._sleeping_until = when
        self._callback = here.call_at(wake_time(when, here.clock()), self._on_callback)

    def _on_callback(self) -> None:
        self._sleeping_until = float("inf")
        if self._live and self._backend is not None:
            self._backend.spawn(self._expire_once)  # anyio needs a task. This one ends in its first step.

    async def _expire_once(self) -> None:
        self._expire(self.now())
        if self._heap:
            self._schedule(self._heap[0][0])

    def _expire(self, now: float) -> None:
        heap = self._heap
        while heap and (heap[0][2] is None or heap[0][0] <= now):
            timer = heappop(heap)
            target, timer[2] = timer[2], None
            if target is not None:
                self._live -= 1
                target.expire()
