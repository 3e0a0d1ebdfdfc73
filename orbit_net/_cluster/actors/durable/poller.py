"""Finds the actors with due reminders in the store's index, and invokes them."""

from __future__ import annotations

import logging
from math import inf
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._base.aio.tasks import Signal
from orbit_net._base.log.rate_limit import OUTAGE, LogRateLimiter
from orbit_net._cluster.actors.durable.clock_mark import BEYOND, is_stranded, read_mark, write_mark
from orbit_net._cluster.actors.durable.reminders import CLOCK_STEP
from orbit_net._cluster.model.message import REMIND
from orbit_net._cluster.state.ids import reference_of
from orbit_net._cluster.state.store import Due
from orbit_net.errors import OrbitError
from orbit_net.model import Invocation, NodeStatus

if TYPE_CHECKING:
    from orbit_net._cluster.actors.durable.host import Host
    from orbit_net._cluster.state.store import StateStore
    from orbit_net.model import AddressableReference

_log: Final = logging.getLogger("orbit_net.messaging")

_PAGE: Final = 256
_CONCURRENT: Final = 256
"""Maximum actors that one node wakes at a time."""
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
    """

    def __init__(self, host: Host) -> None:
        self.interval = 1.0
        """Seconds between two polls. Reminders that this node saves need none: see :meth:`expect`."""
        self._host = host
        self._next = inf
        """The time of the next poll of the index, on the event loop's clock."""
        self._sooner = Signal()
        self._finished = Signal()
        self._waking: dict[str, bool] = {}
        """The actors being invoked, and whether a poll has skipped them for that reason."""
        self._failed: dict[str, float] = {}
        self._gate = LogRateLimiter(OUTAGE)
        self._scheduled = 0
        """The latest time at which this node has scheduled a reminder that the clock mark may not cover yet."""
        self._mark = 0
        self._mark_read = -inf
        self._is_correcting = False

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
        host = self._host
        until = int((host.clock() + self.interval) * 1_000)
        after: Due | None = None
        while host.node.status is NodeStatus.ACTIVE:
            page = await store.due(until, after=after, limit=_PAGE)
            for after in page:
                if after.due > host.now():
                    self.expect(after.due)
                    return
                await self._start(after.actor)
            if len(page) < _PAGE:
                return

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
            while page := await store.due(BEYOND - 1, after=after, limit=_PAGE):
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

    async def _start(self, actor: str) -> None:
        if actor in self._waking:
            self._waking[actor] = True
            return
        if actor in self._failed:
            self._poll_in(self._failed[actor] - anyio.current_time())
            return
        try:
            reference = reference_of(actor)
        except ValueError as error:
            self._warn(actor, error)
            return
        if reference.addressable_type in self._host.durable_types:
            while len(self._waking) >= _CONCURRENT:
                await self._finished.wait()
            self._waking[actor] = False
            self._host.start_soon(self._wake, actor, reference)

    async def _wake(self, actor: str, reference: AddressableReference) -> None:
        try:
            if not await self._invoke(actor, reference):
                self._failed[actor] = anyio.current_time() + _RETRY
                self._poll_in(_RETRY)
        finally:
            if self._waking.pop(actor):
                self._poll_in(10 * _GAP)
            self._finished.set()

    async def _invoke(self, actor: str, reference: AddressableReference) -> bool:
        """Have an actor fire its due reminders, and return whether it responded."""
        try:
            while await self._host.node.invoke(Invocation(reference, REMIND, "[]"), idempotent=True) == "true":
                pass
        except OrbitError as error:
            self._warn(actor, error)
            return False
        return True

    def _warn(self, where: str, error: Exception) -> None:
        if self._host.node.status is NodeStatus.ACTIVE:
            level = self._gate.level(anyio.current_time())
            _log.log(level, "failed to deliver reminders, retrying: %s: %s", where, error)
