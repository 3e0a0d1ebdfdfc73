"""Something that is due at times which change, and the task that keeps the time."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

import anyio
import anyio.lowlevel

from orbit_net._base.aio.tasks import Signal

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping


class Timer:
    """Calls ``act`` when ``due()`` says, in the event loop's seconds. None of them may block."""

    def __init__(self, due: Callable[[], float | None], act: Callable[[], None]) -> None:
        self._due = due
        self._act = act
        self._until = -math.inf  # while it does not sleep: it looks before it does
        self._earlier = Signal()

    def nudge(self) -> None:
        """Take notice that something may be due earlier than before. Does not block."""
        # It is about to look by itself.
        if self._until == -math.inf:
            return
        due = self._due()
        if due is not None and due < self._until:
            self._until = due
            self._earlier.set()

    async def run(self) -> None:
        """Keep the time until cancelled."""
        while True:
            due = self._due()
            now = anyio.current_time()
            if due is not None and due <= now:
                self._act()
                # What is due again at once must not keep the others from their turn.
                await anyio.lowlevel.checkpoint()
                continue
            self._until = math.inf if due is None else due
            with anyio.CancelScope(deadline=self._until):
                await self._earlier.wait()
            self._until = -math.inf


class PeriodicAlarm(Timer):
    """Calls each of ``periods()``, which says what and every how many seconds, with the time when it is due."""

    def __init__(self, periods: Callable[[], Mapping[Callable[[float], None], float]]) -> None:
        super().__init__(self._next, self._call)
        self._periods = periods
        self._every: Mapping[Callable[[float], None], float] = {}
        self._times: dict[Callable[[float], None], float] = {}
        self._changed = True

    def nudge(self) -> None:
        """Take notice that there may be other things to do, or other periods; what was due stays due."""
        self._changed = True
        super().nudge()

    def _next(self) -> float | None:
        if self._changed:
            self._changed = False
            self._every, now = self._periods(), anyio.current_time()
            # News may come more often than a thing is due: were it put off by each of them, it would never be done.
            self._times = {act: min(self._times.get(act, now + each), now + each) for act, each in self._every.items()}
        return min(self._times.values(), default=None)

    def _call(self) -> None:
        now = anyio.current_time()
        for act, when in list(self._times.items()):
            if when <= now and not self._changed:  # after a change, the others may have nothing to do any more
                self._times[act] = now + self._every[act]
                act(now)
