"""The leader's reminders: finds the due ones in the index, and fires a bounded number of them at a time."""

from __future__ import annotations

import logging
from math import inf
from typing import TYPE_CHECKING, Final

import anyio
import anyio.lowlevel

from orbit_net._actors.classes.records.reminders import CLOCK_STEP
from orbit_net._actors.replicated.rows import CLOCK, DUE, due_row
from orbit_net._actors.state.store import Due
from orbit_net._base.aio.tasks import Signal
from orbit_net._base.log.rate_limit import OUTAGE, LogRateLimiter
from orbit_net._transports.group.swap import version_of
from orbit_net.errors import OrbitError

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from orbit_net._actors.replicated.firing import Firing
    from orbit_net._actors.replicated.store import TableStore
    from orbit_net._base.aio.tasks import TaskOwner
    from orbit_net._transports.group.view import TableView

_log: Final = logging.getLogger("orbit_net.messaging")

_MAX_FIRING: Final = 1_000
"""Reminders that have begun and not ended. Far fewer have a request in the group: see ``Firing``."""
_PAGE: Final = 64
_GAP: Final = 0.01
"""Minimum seconds between two passes over the index."""
_RETRY: Final = 2.0
"""Seconds until an actor is tried again whose reminder could be neither fired nor postponed."""
_NEVER: Final = 1 << 62


class Reminders:
    """Fires the reminders in the table of ``view`` during one term. ``clock`` returns the seconds since the epoch.

    An idle leader looks at the first entry of the index once in ``interval`` seconds, since its clock may have jumped.
    """

    def __init__(
        self,
        view: TableView,
        store: TableStore,
        firing: Firing,
        tasks: TaskOwner,
        clock: Callable[[], float],
        interval: float,
    ) -> None:
        self._view = view
        self._store = store
        self._firing = firing
        self._tasks = tasks
        self._clock = clock
        self._interval = interval
        self._running: dict[str, anyio.CancelScope] = {}
        self._resting: dict[str, float] = {}
        """The actors that must not fire yet, with the time on the event loop's clock."""
        self._is_changed = False
        self._changed = Signal()
        self._freed = Signal()
        self._warnings = LogRateLimiter(OUTAGE)

    def touch(self, keys: Mapping[str, None]) -> None:
        """Record that the index has changed."""
        self.invalidate()

    def invalidate(self) -> None:
        """Have the index read again."""
        self._is_changed = True
        self._changed.set()

    def _now(self) -> int:
        return int(self._clock() * 1_000)

    async def run(self) -> None:
        """Fire reminders until cancelled, and then cancel their methods."""
        subscribed = self._view.subscribe(self, DUE, is_prefix=True)
        try:
            while True:
                self._is_changed = False  # before the pass, so that a change during it causes another
                started = anyio.current_time()
                self._resting = {actor: until for actor, until in self._resting.items() if until > started}
                await self._correct_schedules()
                now = self._now()
                await self._start_each(None, now, lambda entry: entry.actor not in self._resting)
                # Each pass steps over the resting actors again, so many of them need a longer gap.
                await anyio.sleep(_GAP + len(self._resting) / 50_000)
                await self._wait(now)
        finally:
            subscribed.discard(self)
            for scope in self._running.values():
                scope.cancel()

    async def _start_each(self, after: Due | None, until: int, is_wanted: Callable[[Due], bool]) -> None:
        while page := await self._store.due(until, after=after, limit=_PAGE):
            for after in page:
                if after.actor not in self._running and is_wanted(after):
                    await self._start(after.actor)
            await anyio.lowlevel.checkpoint()

    async def _wait(self, read_until: int) -> None:
        later = await self._store.due(_NEVER, after=Due(read_until + 1, ""), limit=1)
        delay = min([self._interval, *(each.due / 1_000 - self._clock() for each in later)])
        rested_at = min(self._resting.values(), default=inf)
        with anyio.CancelScope(deadline=min(anyio.current_time() + delay, rested_at)):
            while not self._is_changed:
                await self._changed.wait()

    async def _start(self, actor: str) -> None:
        while len(self._running) >= _MAX_FIRING:
            await self._freed.wait()
        scope = anyio.CancelScope()
        self._running[actor] = scope
        self._tasks.context.copy().run(self._tasks.start_soon, self._fire, actor, scope)

    async def _fire(self, actor: str, scope: anyio.CancelScope) -> None:
        rest = _RETRY
        try:
            with scope:
                rest = await self._firing.fire(actor)
        except OrbitError as error:
            self._warn(actor, error)
        except Exception:  # noqa: BLE001 - such as from a cancel scope that the method has left open
            _log.exception("failed to fire a reminder of %s, retrying", actor)
        finally:
            del self._running[actor]
            if rest:
                self._resting[actor] = anyio.current_time() + rest
            self._freed.set()
            self.invalidate()

    async def _correct_schedules(self) -> None:
        """Reschedule the reminders that a clock has scheduled which was ahead, and then set the mark back."""
        table = self._view.table
        now = self._now()
        mark = table.get(CLOCK)
        if mark is None or int(mark) <= now + CLOCK_STEP:
            return
        text = (
            "reminders were scheduled by a clock that was %.0f s ahead of this node's; rescheduling the periodic ones"
        )
        _log.warning(text, (int(mark) - now) / 1_000)
        await self._start_each(
            Due(now, ""), _NEVER, lambda entry: int(table.get(due_row(*entry), 0)) > now + CLOCK_STEP
        )
        try:
            await self._store.swap({CLOCK: version_of(mark)}, {CLOCK: str(now)})
        except OrbitError as error:
            self._warn("the reminder index", error)

    def _warn(self, where: str, error: OrbitError) -> None:
        _log.log(self._warnings.level(anyio.current_time()), "failed to fire reminders, retrying: %s: %s", where, error)
