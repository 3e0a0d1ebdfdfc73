"""Starts user code as the :class:`~orbit_net._rpc.overload.StartQueue` of its event loop allows, and times it::

    if pacer.is_open() or (ticket := await pacer.wait(name, deadline)):
        work = Work(method(), pacer, name)
        await work

The pacer cannot see where a pass of the loop ends, so it adds up the time of the steps that follow each other closely.
An unloaded loop therefore needs no task or callback. In virtual time steps take no time, and nothing waits.
"""

from __future__ import annotations

import logging
import operator
import threading
from contextvars import Context
from math import inf
from typing import TYPE_CHECKING, Any, Final

import anyio
import anyio.lowlevel

from orbit_net._base.aio.backend import current_backend
from orbit_net._base.log.rate_limit import OUTAGE, KeyedLogRateLimiter, LogRateLimiter
from orbit_net._base.observe.topics import observed, stopwatch
from orbit_net._rpc.deadline import Steps
from orbit_net._rpc.overload import BUDGET, MIN_COST, Lane, StartQueue, has_timed_out

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

    from orbit_net._base.aio.backend import EventLoop
    from orbit_net._rpc.overload import Ticket

_log: Final = logging.getLogger("orbit_net.server")

_BLOCKING: Final = 1.0
"""Seconds of one step from which it is logged."""
_PER_PASS: Final = 0.002
"""Seconds of user code that earn the runtime a pass. An empty one takes 1 to 3 % of that."""
_MAX_PASSES: Final = 32
_REPORTED: Final = 0.05


class Pacer(StartQueue):
    """The start queue of one event loop, with the task that serves it. ``shed`` counts the refused calls."""

    def __init__(self, backend: EventLoop) -> None:
        super().__init__()
        self.backend = backend
        self.shed = 0
        self._shed_at = -inf
        self.spent = 0.0  # in all steps of this round
        self.step_ended = -inf
        self._task: object = None
        self._woken = 0
        self._shed_log = LogRateLimiter(OUTAGE)
        self._blocking_log = KeyedLogRateLimiter()

    def is_open(self) -> bool:
        """Return whether work may start without :meth:`wait`."""
        if self.waiting:
            return False
        if self.spent >= BUDGET:
            if stopwatch.now() - self.step_ended < BUDGET:
                return False
            self.spent = self.starting = 0.0
        if self.reserved_until > -inf:
            if self.reserved_until > (now := self.backend.clock()):
                return not self.hold(now)
            self.reserved_until = -inf
        return True

    async def wait(self, name: str, deadline: float | None, lane: Lane = Lane.CALLS) -> Ticket | None:
        """Wait until work of the method ``name`` may start, which it must do without an await. None means shed it."""
        clock = self.backend.clock
        now = clock()
        if (ticket := self.add(name, now, inf if deadline is None else deadline - now, lane)) is not None:
            starts = None
            try:
                while starts is None:
                    await self._wait_for_round(ticket)
                    starts = self.take(ticket, clock())
            except anyio.get_cancelled_exc_class():
                if self.withdraw(ticket, clock()):
                    self.report_shed(name, "the event loop is busy")
                raise
            if starts:
                if ticket.waited >= _REPORTED:
                    _emit(name, ticket.waited, shed=False)
                return ticket
        self.report_shed(name, "the event loop is busy")
        return None

    async def _wait_for_round(self, ticket: Ticket) -> None:
        waiter = ticket.waiter = self.backend.new_wakeup()
        if self._task is None:
            self._task = Context().run(self.backend.spawn, self._serve)
        try:
            await waiter.wait()
        finally:
            if ticket.waiter is None:
                self._woken -= 1

    async def _serve(self) -> None:
        try:
            began = stopwatch.now()
            await anyio.lowlevel.checkpoint()  # the runtime gets a pass before the first round
            while self.waiting:
                await self._pause()
                paused = stopwatch.now() - began - self.starting
                while self.waiting and not self._lanes[Lane.STARTED] and (hold := self.hold(self.backend.clock())):  # noqa: ASYNC110
                    await anyio.sleep(min(hold, BUDGET))  # calls that end return their reservations
                began, self.spent = stopwatch.now(), 0.0
                self._wake(self.next_round(paused))
                while self._woken:
                    await anyio.lowlevel.checkpoint()
        finally:
            self._task = None
            self._wake(list(self.waiting))  # if a program has cancelled this task, they start another

    async def _pause(self) -> None:
        """Leave the loop to the runtime for some passes, but for no longer than user code has had it."""
        spent, began = self.starting, self.step_ended
        for _ in range(min(int(spent / _PER_PASS), _MAX_PASSES)):
            if stopwatch.now() - began > spent:
                break
            await anyio.lowlevel.checkpoint()

    def _wake(self, tickets: list[Ticket]) -> None:
        for ticket in tickets:
            waiter, ticket.waiter = ticket.waiter, None
            if waiter is not None:
                self._woken += 1
                waiter.set()

    def report_shed(self, name: str, cause: str) -> None:
        """Count and log a call that was not executed because of overload."""
        self.shed += 1
        now = self._shed_at = self.backend.clock()
        _emit(name, self.delay(now), shed=True)
        if count := self._shed_log.count(now):
            text = "overloaded: shed %d calls, the last of %s because %s; the queue delay is %.2f s"
            _log.warning(text, count, name, cause, self.delay(now))

    def warnings(self) -> list[str]:
        """Return a line for a node's report, while work waits long or has recently been shed."""
        now = self.backend.clock()
        if self.delay(now) < 0.25 and now - self._shed_at > 5:
            return []
        return [
            f"overloaded: queue delay {self.delay(now):.2f} s, {len(self.waiting)} calls wait, {self.shed} shed so far"
        ]

    def report_blocking(self, name: str, seconds: float) -> None:
        """Log a step that held the event loop for long."""
        _log.log(
            self._blocking_log.level(name, stopwatch.now()),
            "%s blocked the event loop for %.1f s; move that work to a thread with anyio.to_thread.run_sync()",
            name,
            seconds,
        )


class Work(Steps):
    """Awaits the coroutine of one call of the method ``name``, and charges its steps to the pacer.

    The other arguments are those of ``in_steps``. ``began`` is ``stopwatch.now()`` at the start of the running step,
    and infinite between steps. ``blocked`` is the seconds of the steps that were logged as blocking.
    """

    __slots__ = ("_first", "_later", "_name", "_pacer", "_reserved", "began", "blocked")

    def __init__(
        self,
        work: Coroutine[Any, Any, Any],
        pacer: Pacer,
        name: str,
        begin: Callable[[], object] = int,
        end: Callable[[], object] = int,
        run: Callable[[Any, Any], Any] = operator.call,
    ) -> None:
        self.work, self._pacer, self._name = work, pacer, name
        self._begin, self._end, self._run = begin, end, run
        self._first = -1.0
        self._later = self._reserved = self.blocked = 0.0
        self.began = inf
        if pacer.profiles and (profile := pacer.profiles.get(name)) is not None and profile.deferred > MIN_COST:
            self._reserved = profile.deferred
            pacer.reserve(pacer.backend.clock(), profile.deferred)

    def send(self, value: Any = None) -> Any:
        """Resume the coroutine for one step."""
        clock = stopwatch.now
        self.began = clock()
        self._begin()  # not through super(), which would add a frame to every step
        try:
            return self._run(self.work.send, value)
        finally:
            del value
            self._end()
            self._charge(clock())

    __next__ = send

    def throw(self, *error: Any) -> Any:
        """Raise an exception inside the coroutine, and run it for one step."""
        clock = stopwatch.now
        self.began = clock()
        try:
            return super().throw(*error)
        finally:
            del error
            self._charge(clock())

    def _charge(self, now: float) -> None:
        pacer = self._pacer
        pacer.step_ended = now
        seconds, self.began = now - self.began, inf
        pacer.spent += seconds
        if self._first >= 0:
            self._later += seconds
        else:
            self._first = seconds
            pacer.starting += seconds
        if seconds > _BLOCKING:
            self.blocked += seconds
            pacer.report_blocking(self._name, seconds)

    def restart(self) -> None:
        """Count the running step as the first, because the work has passed the pacer again."""
        self._first = -1.0

    def finish(self, ticket: Ticket | None, failed: bool) -> None:
        """Add the ended call to its method's profile. Not for streams, whose cost and duration mean nothing."""
        if ticket is None and self._later < MIN_COST and not self._reserved:
            return
        pacer = self._pacer
        profile, now = pacer.profile(self._name), pacer.backend.clock()
        if self._reserved > self._later:
            pacer.reserve(now, self._later - self._reserved)
        if not failed:
            profile.note_done(self._first + self._later, self._later)
        if ticket is not None:
            elapsed = now - ticket.arrived
            if elapsed > ticket.timeout or (failed and has_timed_out(elapsed, ticket.timeout)):
                profile.note_late(now, ticket.waited, ticket.timeout)


def _emit(name: str, seconds: float, *, shed: bool) -> None:
    if observed.connections is not None:
        from orbit_net._base.observe.connections import CallQueued  # noqa: PLC0415 - few programs observe

        observed.connections.tell(CallQueued(name, seconds, shed))


class _LastPacer(threading.local):
    pacer: Pacer | None = None


_last: Final = _LastPacer()


def current_pacer() -> Pacer:
    """Return the pacer of the running event loop, which its servers and actors share."""
    if _last.pacer is None or not _last.pacer.backend.is_here():
        _last.pacer = Pacer(current_backend())
    return _last.pacer
