"""Converts the event loop's time into Raft ticks, and wakes the driver for the tick that it has planned.

Ticks lie on a fixed grid. The driver may plan a tick several ahead, if those before it would only advance counters.
Whatever wakes the driver, it first runs the ticks that have passed, so a message finds the core as if it had ticked
all along.

Time in which the node could not run is *missed*. It must not count towards an election, a quorum check or the end of a
follower's lease, because the node could not receive messages either. It does count towards the next heartbeat. A pause
shows only as a late wake-up, and its start is unknown. It is taken to have begun as long before the planned tick as it
lasted beyond it. So a short delay costs little, and a long pause counts as one tick.
"""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import anyio

from orbit_net._base.aio.backend import current_backend, resume_now, running_loop

if TYPE_CHECKING:
    from collections.abc import Callable

_ROUNDING: Final = 1e-6
"""The part of a tick by which a rounding error may put a time before its point on the grid."""


class Elapsed(NamedTuple):
    """The ticks that have ``passed`` before the planned one, those ``missed``, and whether the planned one is due."""

    passed: int
    missed: int
    is_due: bool


class Ticker:
    """Counts ticks of ``interval`` seconds. The task of :meth:`run` calls ``wake`` at the planned tick."""

    def __init__(self, interval: float, wake: Callable[[], None]) -> None:
        self._interval = interval
        self._wake = wake
        self._loop = current_backend()
        self._origin = self._loop.clock()
        self._taken = 0  # this and the next are ticks since the origin
        self._planned = 1
        self._deadline = self._origin + interval
        self._has_expired = False
        self._callback: Any = None
        self._future: Any = None
        self._scope: anyio.CancelScope | None = None

    @property
    def is_next_planned(self) -> bool:
        """Whether the planned tick is the very next one."""
        return self._planned == self._taken + 1

    def take(self) -> Elapsed | None:
        """Return the ticks since the last call, if there are any. Call :meth:`plan` after running them."""
        now = self._loop.clock()
        reached = int((now - self._origin) / self._interval + _ROUNDING)
        if self._has_expired:
            self._has_expired = False
            reached = max(reached, self._planned)  # an event loop may run a timer slightly early
        count = reached - self._taken
        if count <= 0:
            return None
        self._taken = reached
        late = reached - self._planned
        if late < 0:
            return Elapsed(count, 0, is_due=False)
        if late:
            self._origin, self._taken = now, 0  # leaves a whole tick to receive what has arrived meanwhile
        missed = min(2 * late, count - 1)
        return Elapsed(count - 1 - missed, missed, is_due=True)

    def plan(self, ticks: int) -> None:
        """Plan the tick that comes ``ticks`` after the last one taken, instead of any planned before."""
        self._planned = self._taken + ticks
        deadline = self._origin + self._planned * self._interval
        if deadline != self._deadline:
            self._deadline = deadline
            self._set_timer()

    def _set_timer(self) -> None:
        if self._scope is not None:
            self._scope.deadline = self._deadline
        elif self._callback is not None:
            assert self._loop.call_at is not None
            self._callback.cancel()
            self._callback = self._loop.call_at(self._deadline, self._on_callback)

    def _expire(self) -> None:
        self._has_expired = True
        self._deadline = inf

    def _on_callback(self) -> None:
        self._expire()
        if not self._future.done():
            resume_now(self._future)

    async def run(self) -> None:
        """Keep the timer running until cancelled."""
        if self._loop.call_at is None:
            await self._run_on_scopes()
            return
        # On asyncio, a callback is much cheaper than a cancel scope, and a busy loop delays it by fewer iterations.
        create_future = running_loop().create_future
        self._callback = self._loop.call_at(self._deadline, self._on_callback)
        try:
            while True:
                self._future = create_future()
                await self._future
                self._wake()
        finally:
            self._callback.cancel()
            self._callback = None

    async def _run_on_scopes(self) -> None:
        while True:
            with anyio.CancelScope(deadline=self._deadline) as self._scope:
                await anyio.Event().wait()
            if self._loop.clock() >= self._deadline:  # otherwise a turn has taken the tick, and planned the next
                self._expire()
                self._wake()
