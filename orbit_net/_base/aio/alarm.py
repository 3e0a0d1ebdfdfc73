"""Event loop timers: one that can be rescheduled, and a periodic one built on it."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

import anyio
import anyio.lowlevel

from orbit_net._base.aio.backend import wake_time
from orbit_net._base.aio.tasks import Signal

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping


class Alarm:
    """Calls ``act()`` at the event loop time that ``due()`` returns (None for never). Neither may block."""

    def __init__(self, due: Callable[[], float | None], act: Callable[[], None]) -> None:
        self._due = due
        self._act = act
        self._wake_at = -math.inf  # while awake: run() calls due() before it sleeps
        self._earlier = Signal()

    def nudge(self) -> None:
        """Reschedule: the due time may have moved earlier. Does not block."""
        # Awake, and about to call due() anyway.
        if self._wake_at == -math.inf:
            return
        due = self._due()
        if due is not None and due < self._wake_at:
            self._wake_at = due
            self._earlier.set()

    async def run(self) -> None:
        """Run the timer until cancelled."""
        while True:
            due = self._due()
            now = anyio.current_time()
            if due is not None and due <= now:
                self._act()
                # Yield, in case it is due again immediately.
                await anyio.lowlevel.checkpoint()
                continue
            self._wake_at = math.inf if due is None else wake_time(due, now)
            with anyio.CancelScope(deadline=self._wake_at):
                await self._earlier.wait()
            self._wake_at = -math.inf


class PeriodicAlarm(Alarm):
    """Calls functions periodically with the current time. ``periods()`` maps each to its period in seconds."""

    def __init__(self, periods: Callable[[], Mapping[Callable[[float], None], float]]) -> None:
        super().__init__(self._next, self._call)
        self._periods = periods
        self._every: Mapping[Callable[[float], None], float] = {}
        self._times: dict[Callable[[float], None], float] = {}
        self._changed = True

    def nudge(self) -> None:
        """Read ``periods()`` again. Calls that are already scheduled are not postponed."""
        self._changed = True
        super().nudge()

    def _next(self) -> float | None:
        if self._changed:
            self._changed = False
            self._every, now = self._periods(), anyio.current_time()
            # Never postpone: with changes more frequent than its period, a function would never run.
            self._times = {act: min(self._times.get(act, now + each), now + each) for act, each in self._every.items()}
        return min(self._times.values(), default=None)

    def _call(self) -> None:
        now = anyio.current_time()
        for act, when in list(self._times.items()):
            if when <= now and not self._changed:  # after a change, the remaining functions may be obsolete
                self._times[act] = now + self._every[act]
                act(now)
