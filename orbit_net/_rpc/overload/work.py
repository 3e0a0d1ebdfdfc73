"""Times the steps of one call, charges them to the pacer, and holds a step back while the event loop is stalled.

The start queue sees only the first step of a call, up to its first await. That is not enough for this handler::

    async def render(self, request):
        rows = await database.fetch(request.query)
        return build_report(rows)  # 20 ms

Its start is cheap, so 100 calls start together. Then all of them resume in one pass, which takes 2 s. Starting fewer
would mean keeping calls waiting while the loop is idle, on the guess that they are going to compute.

Instead, once resumed steps have really stalled a pass, further ones queue like new work, until none is left in the
queue. The result of the await is kept meanwhile. To the handler, its task was only scheduled late, as it would have
been in the long pass.

If the call is cancelled meanwhile, the step still runs first, because the result may be a resource that the handler
has to release. The exception is a result of None on asyncio: see :meth:`Work.abandon`.

A timeout around a held await does not fire, except around a sleep on trio, which itself ends by cancellation.
"""

from __future__ import annotations

import operator
from contextlib import suppress
from dataclasses import dataclass
from math import inf
from typing import TYPE_CHECKING, Any, Final

import anyio

from orbit_net._base.observe.topics import stopwatch
from orbit_net._rpc.deadline import Steps
from orbit_net._rpc.overload.limits import QUEUED, Outcome, RunningLimit, kind_of
from orbit_net._rpc.overload.pacer import BUSY

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

    from orbit_net._rpc.overload.pacer import Pacer
    from orbit_net._rpc.overload.start_queue import Lane, Ticket

_STALL: Final = 0.1
"""Seconds of resumed steps in one pass, from which further ones queue. A health check needs three passes."""
_COMPUTING: Final = 0.0005
"""Seconds from which a step computes. A handler that only polls is no cause of a busy loop, and is never limited."""
_BLOCKING: Final = 1.0
"""Seconds of one step from which it is logged."""


@dataclass(slots=True)
class _Hold:
    """A step that is held back: the ``wait`` for the pacer, its ``shield``, and the ``value`` to resume it with."""

    wait: Coroutine[Any, Any, None]
    shield: anyio.CancelScope
    value: Any
    is_abandoned: bool = False


class Work(Steps):
    """Awaits the coroutine of one call of the method ``name``. The other arguments are those of ``in_steps``.

    Attributes:
        lane: The lane in which a step is held. None for a stream, whose steps yield by themselves.
        source: The connection that sent the call.
        began: ``stopwatch.now()`` at the start of the running step, and infinite between steps.
        blocked: The seconds of the steps that were logged as blocking.
        lag: The seconds for which the call has waited for the event loop since its start.
        limit: The limit that counts the call, if any.
    """

    __slots__ = (
        "_awaited",
        "_hold",
        "_is_paced",
        "_name",
        "_pacer",
        "began",
        "blocked",
        "lag",
        "lane",
        "limit",
        "source",
    )

    def __init__(
        self,
        work: Coroutine[Any, Any, Any],
        pacer: Pacer,
        name: str,
        lane: Lane | None,
        source: object,
        begin: Callable[[], object] = int,
        end: Callable[[], object] = int,
        run: Callable[[Any, Any], Any] = operator.call,
    ) -> None:
        self.work, self._pacer, self._name = work, pacer, name
        self._begin, self._end, self._run = begin, end, run
        self.lane = lane
        self.source = source
        self.began = inf
        self.blocked = self.lag = 0.0
        self._is_paced = True  # the next step has passed the pacer
        self.limit: RunningLimit | None = None
        self._hold: _Hold | None = None
        self._awaited: Any = None  # what the suspended coroutine has yielded to its task

    # --- steps ---

    def send(self, value: Any = None) -> Any:
        """Resume the coroutine for one step, or the wait before that step."""
        if self._pacer.is_stalled and self.lane is not None and not self._is_paced:
            if self._hold is None:
                shield = anyio.CancelScope(shield=True)
                self._hold = _Hold(self._wait_for_pacer(self.lane, shield), shield, value)
                value = None
            with suppress(StopIteration):
                return self._hold.wait.send(value)
            value = self._end_hold()
        clock = stopwatch.now
        self.began = clock()
        self._awaited = None
        self._begin()  # not through super(), which would add a frame to every step
        try:
            self._awaited = self._run(self.work.send, value)
            return self._awaited
        finally:
            del value
            self._end()
            self._charge(clock())

    __next__ = send

    def throw(self, *error: Any) -> Any:
        """Raise an exception inside the coroutine, and run it for one step."""
        try:
            if self._hold is not None and not self._interrupt_hold(self._hold, error):
                return self._resume_before_cancellation()
            self.began = stopwatch.now()
            self._awaited = None
            try:
                self._awaited = super().throw(*error)
                return self._awaited
            finally:
                self._charge(stopwatch.now())
        finally:
            del error

    def _charge(self, now: float) -> None:
        pacer = self._pacer
        seconds, self.began = now - self.began, inf
        pacer.spent += seconds
        if self._is_paced:
            self._is_paced = False
            pacer.allowance -= seconds
        elif self.lane is not None:
            self._charge_resumed(seconds)
        if pacer.spent > BUSY and not pacer.is_counting:
            pacer.count_passes()
        if seconds > _BLOCKING:
            self.blocked += seconds
            pacer.report_blocking(self._name, seconds)

    def _charge_resumed(self, seconds: float) -> None:
        pacer = self._pacer
        if seconds > _COMPUTING:
            self.lag += max(0.0, pacer.last_pass - seconds)  # a task that is ready waits for about one pass
        # One long step, or a pause of the process, is no queue.
        if seconds > pacer.longest:
            seconds, pacer.longest = pacer.longest, seconds
        pacer.resumed += seconds
        if pacer.resumed > _STALL:
            pacer.is_stalled = True

    def restart(self) -> None:
        """Count the running step as a start, because the work has passed the pacer again."""
        self._is_paced = True

    # --- holding a step back ---

    @property
    def is_held(self) -> bool:
        """Whether a step waits for the pacer."""
        return self._hold is not None

    def abandon(self) -> None:
        """Let the cancellation that follows end a held step, if no result is lost by that. Only for asyncio.

        Otherwise the loop would compute responses that no client waits for. The await then raises although it has
        completed, as after ``Task.cancel()``, for which asyncio's locks and streams are written.
        """
        hold, future = self._hold, self._awaited
        if hold is not None and (future is None or future.result() is None):
            hold.is_abandoned = True
            hold.shield.shield = False

    async def _wait_for_pacer(self, lane: Lane, shield: anyio.CancelScope) -> None:
        pacer = self._pacer
        since = pacer.backend.clock()
        self.lag += pacer.last_pass  # a task that is ready waits for about one pass
        pacer.held += 1
        try:
            with shield:
                await pacer.wait(self._name, since, inf, lane, self.source)
        finally:
            pacer.held -= 1
            self.lag += pacer.backend.clock() - since

    def _end_hold(self) -> Any:
        """Return the value that was kept."""
        hold, self._hold = self._hold, None
        assert hold is not None
        self._is_paced = True
        return hold.value

    def _interrupt_hold(self, hold: _Hold, error: tuple[Any, ...]) -> bool:
        """End the wait with ``error``. Return whether the coroutine gets that instead of the kept value."""
        is_final = hold.is_abandoned
        try:
            hold.wait.throw(*error)
        except GeneratorExit:
            is_final = True
        except anyio.get_cancelled_exc_class():
            pass
        finally:
            del error
        if is_final:
            self._end_hold()
        return is_final

    def _resume_before_cancellation(self) -> Any:
        """Deliver the kept result, and then the cancellation that has ended the wait.

        Only asyncio's ``Task.cancel()`` passes the shield. If it came from a timeout around the await that has
        succeeded, the step withdraws it.
        """
        task: Any = self._pacer.backend.current_task()
        requests = task.cancelling()
        try:
            return self.send(self._end_hold())
        finally:
            if task.cancelling() >= requests:
                task.uncancel()
                task.cancel()

    # --- the limit on running calls ---

    def admit(self, timeout: float) -> bool:
        """Return whether the call may run under the limit of its kind. Needed only if the pacer has any limits."""
        pacer = self._pacer
        limit = pacer.running_limits.get(kind_of(self._name, timeout))
        if limit is None or limit.admit(self, self.source, pacer.backend.clock(), timeout):
            self.limit = limit
            return True
        pacer.report_shed(self._name, "its calls wait for the event loop or for other actors")
        return False

    def release(self) -> None:
        """Stop counting the call against its limit. That is all for one that was shed, whose timing means nothing."""
        if self.limit is not None:
            self.limit.release(self)

    def finish(
        self, ticket: Ticket | None, arrived: float, timeout: float, *, is_cancelled: bool, nested: float | None = None
    ) -> None:
        """Record the outcome of a unary call or a turn that has a deadline.

        Args:
            ticket: The result of the pacer's ``wait``, if the call has waited.
            arrived: The time at which the call reached this process.
            timeout: The seconds from then to its deadline.
            is_cancelled: Whether it ended without a result.
            nested: The seconds that its calls of other actors have waited behind other calls. None if it made none.
        """
        pacer = self._pacer
        self.release()
        now = pacer.backend.clock()
        elapsed = now - arrived
        waited_to_start = 0.0
        if ticket is not None:
            waited_to_start = ticket.waited
            pacer.record(ticket, now, Outcome(elapsed, waited_to_start, timeout, is_cancelled))
        outcome = Outcome(elapsed, min(elapsed, self.lag + (nested or 0.0)), timeout, is_cancelled)
        kind = kind_of(self._name, timeout)
        limit = pacer.running_limits.get(kind)
        if limit is None:
            if outcome.waited < QUEUED * timeout:
                return
            limit = pacer.running_limits[kind] = RunningLimit()
        is_unaffected = outcome.waited + waited_to_start < QUEUED * timeout and not outcome.is_near_miss
        if nested is not None and is_unaffected:
            limit.note_unqueued(now)
        limit.record(now, outcome, waited_to_start)
