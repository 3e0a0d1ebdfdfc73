"""Finds the actors with due reminders in the store's index, and invokes them.

When more than ``_POLL_PAGES`` pages are due, each poll reads only the reminders that became due since the previous
poll. A *sweep* rereads the older ones, at about 1,000 a second. In two cases, a reminder's due time is too old for the
polls, so the reminder waits for that sweep:

- The reminder was already more than ``_OVERLAP`` overdue when it was saved.
- An earlier attempt to invoke its actor has failed, and the polls have since moved past its due time.
"""

from __future__ import annotations

import logging
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._actors.classes.records.clock_mark import BEYOND, is_stranded, read_mark, write_mark
from orbit_net._actors.classes.records.reminders import CLOCK_STEP
from orbit_net._actors.state.ids import reference_of
from orbit_net._actors.state.store import Due
from orbit_net._base.aio.tasks import Signal
from orbit_net._base.log.rate_limit import OUTAGE, LogRateLimiter
from orbit_net._orbit_node.durable.background.backlog import PAGE, Backlog, Budget, Cohort, Permit, cohort_of
from orbit_net._rpc.overload.pacer import current_pacer
from orbit_net._transports.common.model.message import REMIND
from orbit_net.errors import OrbitError
from orbit_net.model import Invocation

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._actors.state.store import StateStore
    from orbit_net._orbit_node.durable.turns.host import Host
    from orbit_net.model import AddressableReference

_log: Final = logging.getLogger("orbit_net.messaging")

_POLL_PAGES: Final = 4
"""Maximum pages that one poll reads. A sweep reads the rest."""
_OVERLAP: Final = 2_000
"""Milliseconds by which polls overlap during a backlog, for reminders that are already due when they are saved."""
_SWEEP_PAUSE: Final = 0.25
"""Seconds until the next sweep, for each page of the last one."""
_MAX_BACKLOGS: Final = 8
"""Maximum waiting cohorts of one actor type."""
_SLOW: Final = 0.25
"""Seconds after which an invocation counts as slow."""
_MAX_LAG: Final = 0.1
"""Seconds by which a timer or a turn may be late before the event loop counts as overloaded."""
_GAP: Final = 0.01
"""Minimum seconds between two reads of the index."""
_MARK_INTERVAL: Final = 10.0
"""Seconds between two reads of the clock mark."""
_RETRY: Final = 5.0
"""Seconds until an actor that could not be invoked is tried again."""


class ReminderPoller:
    """Reads only the index entries that are due before the next poll, so pending reminders cost nothing.

    Every node polls for the types that it hosts, which needs no leader. The actor decides from its own record whether a
    reminder is due, so a duplicate invocation does nothing.

    Reading never waits for invocations. An actor that the :class:`Budget` does not admit joins the :class:`Backlog` of
    its cohort, which has a task of its own. An entry stays in the index until its reminder has fired, so when more than
    a few pages are due, polls read only the newly due entries, and an occasional *sweep* reads the older ones.
    """

    def __init__(self, host: Host) -> None:
        self.interval = 1.0
        """Seconds between two polls. Reminders that this node saves need none: see :meth:`expect`."""
        self._host = host
        self._next = inf
        """The time of the next poll of the index, on the event loop's clock."""
        self._sooner = Signal()
        self._budget = Budget()
        self._freed = Signal()
        self._backlogs: dict[str, dict[Cohort, Backlog]] = {}
        """The waiting cohorts, by actor type."""
        self._front: int | None = None
        """The due time at which polls start, or None for the start of the index."""
        self._skipped: Due | None = None
        """The entry at which a poll stopped early, until a sweep continues from there."""
        self._next_sweep = inf
        self._is_sweeping = False
        self._waking: dict[str, bool] = {}
        """The actors being invoked, and whether a poll has skipped them for that reason."""
        self._failed: dict[str, float] = {}
        self._gate = LogRateLimiter(OUTAGE)
        self._scheduled = 0
        """The latest time at which this node has scheduled a reminder that the clock mark may not cover yet."""
        self._mark = 0
        self._mark_read = -inf
        self._is_correcting = False

    def poll_every(self, seconds: float) -> None:
        """Set the time between two polls."""
        self.interval = seconds

    def scheduled(self, since: int) -> None:
        """Record that a reminder was saved whose next time was computed at ``since``."""
        if since > max(self._scheduled, self._mark + CLOCK_STEP):
            self._scheduled = since
            self._poll_in(0)

    def expect(self, due: int) -> None:
        """Read the index no later than ``due``, in milliseconds since the epoch."""
        self._poll_in(due / 1_000 - self._host.clock())

    def _poll_in(self, delay: float) -> None:
        when = anyio.current_time() + delay
        if when < self._next:
            self._next = when
            self._sooner.set()

    async def run(self, store: StateStore) -> None:
        """Poll until cancelled."""
        while True:
            now = anyio.current_time()
            self._next = now + self.interval
            self._failed = {actor: retry for actor, retry in self._failed.items() if retry > now}
            try:
                await self._poll(store)
                await self._check_clock(store)
            except Exception as error:  # noqa: BLE001 - the store may be a user's
                self._warn("the reminder index", error)
            await anyio.sleep(_GAP)
            while anyio.current_time() < self._next:
                with anyio.CancelScope(deadline=self._next):
                    await self._sooner.wait()

    async def _poll(self, store: StateStore) -> None:
        """Read a few pages: from the start of the index, or from ``_front`` if there is a backlog."""
        host = self._host
        now, until = host.now(), int((host.clock() + self.interval) * 1_000)
        front = None if self._front is None else min(self._front, now + 1)  # the clock may have been set back
        after = None if front is None else Due(front, "")
        for _ in range(_POLL_PAGES):
            if (after := await self._read_page(store, after, until)) is None:
                if front is not None and self._front is not None:
                    self._front = max(front, now - _OVERLAP)
                break
        else:
            assert after is not None
            self._front = now + 1
            self._skipped = min(after, self._skipped or after)
            if front is None:
                self._next_sweep = inf
            self._poll_in(0)
        if self._front is not None and not self._is_sweeping and host.node.is_active():
            if self._skipped is not None or anyio.current_time() >= self._next_sweep:
                self._is_sweeping = True
                host.start_soon(self._sweep, store)
            else:
                self._poll_in(self._next_sweep - anyio.current_time())

    async def _sweep(self, store: StateStore) -> None:
        """Read all due entries if it is time for that, or else those that polls have skipped."""
        after = None if anyio.current_time() >= self._next_sweep else self._skipped
        self._skipped = None
        is_whole, until, pages = after is None, self._host.now(), 1
        try:
            while (after := await self._read_page(store, after, until)) is not None:
                pages += 1
            pause = anyio.current_time() + pages * _SWEEP_PAUSE
            if is_whole or self._next_sweep == inf:
                self._next_sweep = pause
            if is_whole and pages <= _POLL_PAGES and self._skipped is None:
                self._front = None
        except Exception as error:  # noqa: BLE001 - the store may be a user's
            self._retry_reading(error)
        finally:
            self._is_sweeping = False
            self._poll_in(0)

    def _retry_reading(self, error: Exception) -> None:
        self._warn("the reminder index", error)
        self._next_sweep = anyio.current_time() + _RETRY
        self._poll_in(_RETRY)

    async def _read_page(self, store: StateStore, after: Due | None, until: int) -> Due | None:
        """Invoke or queue the due actors of one page. Returns the entry to continue after, or None at the end."""
        if not self._host.node.is_active():
            return None
        page = await store.due(until, after=after, limit=PAGE)
        now = self._host.now()
        for entry in page:
            if entry.due > now:
                self.expect(entry.due)
                return None
            if (reference := self._to_wake(entry.actor)) is not None:
                self._offer(store, entry, reference, now)
        return page[-1] if len(page) == PAGE else None

    async def _check_clock(self, store: StateStore) -> None:
        """Advance the clock mark, or start correcting reminders if it is in the future."""
        host, scheduled = self._host, self._scheduled
        is_expected = scheduled or self._mark > host.now() + CLOCK_STEP
        if self._is_correcting or not (is_expected or anyio.current_time() >= self._mark_read + _MARK_INTERVAL):
            return
        self._mark, self._mark_read = await read_mark(store), anyio.current_time()
        if scheduled > self._mark + CLOCK_STEP:
            await write_mark(store, scheduled, replacing=self._mark)
            self._mark = await read_mark(store)
        if self._scheduled <= self._mark + CLOCK_STEP:
            self._scheduled = 0
        if self._mark > host.now() + CLOCK_STEP:
            self._is_correcting = True
            host.start_soon(self._correct, store)

    async def _correct(self, store: StateStore) -> None:
        """Wake the actors with stranded reminders, and then set the clock mark back."""
        host, after = self._host, Due(self._host.now(), "")
        text = (
            "reminders were scheduled by a clock that was %.0f s ahead of this node's; rescheduling the periodic ones"
        )
        _log.warning(text, (self._mark - host.now()) / 1_000)
        try:
            is_whole = True
            while page := await store.due(BEYOND - 1, after=after, limit=PAGE):
                for after in page:
                    if await is_stranded(store, after.actor, host.now()):
                        reference = reference_of(after.actor)
                        # A type that this node does not host may have no node at all, and must not keep this going.
                        is_reached = await self._invoke(after.actor, reference)
                        is_whole &= is_reached or reference.addressable_type not in host.durable_types
            if is_whole:
                await write_mark(store, host.now(), replacing=self._mark)
                self._mark = 0
        except Exception as error:  # noqa: BLE001 - the store may be a user's
            self._warn("the reminder index", error)
        finally:
            # Nodes whose clocks disagree would otherwise do this without a pause.
            host.call_later(_MARK_INTERVAL, self._end_correcting)

    def _end_correcting(self) -> None:
        self._is_correcting = False
        self._poll_in(0)

    def _to_wake(self, actor: str) -> AddressableReference | None:
        """Return the reference of a due actor, unless this node must not invoke it now."""
        if actor in self._waking:
            self._waking[actor] = True
            return None
        if actor in self._failed:
            self._poll_in(self._failed[actor] - anyio.current_time())
            return None
        try:
            reference = reference_of(actor)
        except ValueError as error:
            self._warn(actor, error)
            return None
        return reference if reference.addressable_type in self._host.durable_types else None

    def _offer(self, store: StateStore, entry: Due, reference: AddressableReference, now: int) -> None:
        """Invoke an actor, or add it to the backlog of its cohort. Never waits, so that reading continues."""
        cohort = cohort_of(reference.addressable_type, entry.due, now)
        backlogs = self._backlogs.setdefault(cohort.actor_type, {})
        if any(backlog.has(entry) for backlog in backlogs.values()):
            return
        if cohort not in backlogs:
            if self._budget.admits(cohort):
                self._start(cohort, entry.actor, reference)
                return
            if len(backlogs) >= _MAX_BACKLOGS:
                del backlogs[min(one for one in backlogs if one.second)]  # a later pass finds these as old ones
            backlogs[cohort] = Backlog()
            self._host.start_soon(self._work_off, store, cohort, backlogs[cohort])
            self._freed.set()
        backlogs[cohort].add(entry)

    async def _work_off(self, store: StateStore, cohort: Cohort, backlog: Backlog) -> None:
        """Invoke the actors of a backlog in order, as the budget allows."""
        backlogs = self._backlogs[cohort.actor_type]
        try:
            while backlogs.get(cohort) is backlog and self._host.node.is_active():
                if not backlog.queue:
                    if backlog.unread is None:
                        break
                    await self._refill(store, cohort, backlog)
                elif not self._budget.admits(cohort):
                    await self._freed.wait()
                elif (reference := self._to_wake(actor := backlog.pop().actor)) is not None:
                    self._start(cohort, actor, reference)
            self._poll_in(10 * _GAP)  # for the entries that the backlog did not take
        except Exception as error:  # noqa: BLE001 - the store may be a user's
            self._retry_reading(error)
        finally:
            if backlogs.get(cohort) is backlog:
                del backlogs[cohort]

    async def _refill(self, store: StateStore, cohort: Cohort, backlog: Backlog) -> None:
        """Read the next page of a backlog's range."""
        assert backlog.unread is not None
        after, last = backlog.unread
        page = await store.due(last.due, after=after, limit=PAGE)
        for entry in page:
            reference = self._to_wake(entry.actor) if entry <= last else None
            if reference is not None and reference.addressable_type == cohort.actor_type:
                backlog.push(entry)
        after = min(page[-1], last) if len(page) == PAGE else last
        last = backlog.unread[1]  # it may have grown during the read
        backlog.unread = (after, last) if after < last else None

    def _start(self, cohort: Cohort, actor: str, reference: AddressableReference) -> None:
        self._waking[actor] = False
        self._host.start_soon(self._wake, actor, reference, self._budget.acquire(cohort))

    async def _wake(self, actor: str, reference: AddressableReference, permit: Permit) -> None:
        host, budget = self._host, self._budget
        cancel_timer: Callable[[], None]

        def check(due: float) -> None:
            """Let a slow invocation make way for the next, unless it is waiting for the CPU or the directory."""
            nonlocal cancel_timer
            now, is_local = anyio.current_time(), host.node.hosts(reference)
            is_busy = max(now - due, current_pacer().delay(now)) > _MAX_LAG
            if not is_busy and (is_local or host.is_placed(reference)):
                budget.mark_slow(permit, is_local=is_local)
                self._freed.set()
                return
            cancel_timer = host.call_later(_SLOW, partial(check, now + _SLOW))

        cancel_timer = host.call_later(_SLOW, partial(check, anyio.current_time() + _SLOW))
        try:
            if not await self._invoke(actor, reference):
                self._failed[actor] = anyio.current_time() + _RETRY
                self._poll_in(_RETRY)
        finally:
            cancel_timer()
            if self._waking.pop(actor):
                self._poll_in(10 * _GAP)
            budget.release(permit)
            self._freed.set()

    async def _invoke(self, actor: str, reference: AddressableReference) -> bool:
        """Have an actor fire its due reminders, and return whether it responded."""
        try:
            while await self._host.node.sender.invoke(Invocation(reference, REMIND, "[]"), idempotent=True) == "true":
                pass
        except OrbitError as error:
            self._warn(actor, error)
            return False
        return True

    def _warn(self, where: str, error: Exception) -> None:
        if self._host.node.is_active():
            level = self._gate.level(anyio.current_time())
            _log.log(level, "failed to deliver reminders, retrying: %s: %s", where, error)
