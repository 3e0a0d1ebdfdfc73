"""Times the steps of one call, charges them to the pacer, and reports how long the call has waited.

The problem
-----------

Overload control needs to know how long each call occupies the event loop, and how long it waits for the loop. The loop
reports neither. A call's total duration does not show them, because it includes the waits for I/O.

The idea
--------

:class:`Work` puts itself between the task and the handler's coroutine, and reads the stopwatch before and after each
*step*, which is the code between two awaits. It uses the times in three ways:

- The duration of the first step is subtracted from the *allowance* of :mod:`.start_queue`. That allowance is the budget
  of loop time for the first steps of all calls.
- A later step counts as *computing* if it runs for more than 0.5 ms. The duration of the call's first computing step is
  reported to :mod:`.spacing`, which uses it as a sample of the method's cost.
- Before a computing step can run, the call may have to wait for the busy loop. The sum of those waits is the call's
  ``lag``. If lag makes calls miss their deadlines, the server limits how many calls run concurrently
  (:class:`RunningLimit`).

A wait before a step of at most 0.5 ms does not count as lag. A handler with only such short steps, such as one that
polls, barely loads the loop. Limiting its calls would not help.

The start queue normally delays only the first step (``docs/internals/overload.md`` lists the exceptions). Later steps
run when the event loop schedules them. Delaying later steps would change which of a handler's own timeouts fire, and
would make the handler hold its locks for longer.

An example
----------

A handler parses its request for 1 ms, awaits a database, and then builds a report for 20 ms.

1. The first step takes 1 ms from the allowance.
2. The second step takes nothing from the allowance. It is longer than 0.5 ms, so it counts as computing, and its 20 ms
   become a sample of the method's cost.
3. The loop was busy with other tasks for 60 ms before the second step. :class:`Work` cannot know at which point in that
   time the database responded, so it assumes the worst. All 60 ms count as the call's ``lag``, which
   :meth:`Work.finish` reports as time in a queue.
"""

from __future__ import annotations

import operator
import sys
from math import inf
from typing import TYPE_CHECKING, Any, Final

from orbit_net._base.aio.steps import Steps
from orbit_net._base.observe.topics import stopwatch
from orbit_net._base.switches import is_load_control_on
from orbit_net._rpc.overload.limits import QUEUED, Outcome, RunningLimit, kind_of
from orbit_net._rpc.overload.pacer import BUSY
from orbit_net._rpc.overload.start_queue import Booking

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

    from orbit_net._rpc.overload.pacer import Pacer
    from orbit_net._rpc.overload.start_queue import Ticket

_COMPUTING: Final = 0.0005
"""Seconds from which a step computes. A handler that only polls is no cause of a busy loop, and is never limited."""
_BLOCKING: Final = 1.0
"""Seconds of one step from which it is logged."""


class Work(Steps):
    """Awaits the coroutine of one call of the method ``name``. The other arguments are those of ``in_steps``.

    Attributes:
        began: ``stopwatch.now()`` at the start of the running step, and infinite between steps.
        blocked: The seconds of the steps that were logged as blocking.
        lag: The seconds for which the call has waited for the event loop since its start.
        limit: The limit that counts the call, if any.
    """

    __slots__ = (
        "_booked",
        "_ended",
        "_has_computed",
        "_is_paced",
        "_name",
        "_pacer",
        "began",
        "blocked",
        "lag",
        "limit",
    )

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
        self.began = inf
        self.blocked = self.lag = 0.0
        self._ended = 0.0  # the end of the last step
        self._is_paced = True  # the next step has passed the pacer
        self._has_computed = False  # after an await
        self._booked: Booking | None = None
        self.limit: RunningLimit | None = None

    @property
    def is_paced(self) -> bool:
        """Whether the running step, or else the next, has passed the pacer."""
        return self._is_paced

    # --- steps ---

    def send(self, value: Any = None) -> Any:
        """Resume the coroutine for one step."""
        clock = stopwatch.now
        self.began = clock()
        self._begin()  # not through super(), which would add a frame to every step
        has_ended = True
        try:
            awaited = self._run(self.work.send, value)
            has_ended = False
            return awaited
        finally:
            del value
            self._end()
            self._charge(clock(), has_ended)

    __next__ = send

    def throw(self, *error: Any) -> Any:
        """Raise an exception inside the coroutine, and run it for one step."""
        clock = stopwatch.now
        self.began = clock()
        has_ended = True
        try:
            awaited = super().throw(*error)
            has_ended = False
            return awaited
        finally:
            del error
            self._charge(clock(), has_ended)

    def _charge(self, now: float, has_ended: bool) -> None:
        """Charge the step that has just run to the pacer."""
        pacer = self._pacer
        began, self.began = self.began, inf
        seconds = now - began
        if has_ended and self._is_paced and self._booked is None:  # most calls have a single step
            self._is_paced = False
            pacer.allowance -= seconds
        else:
            self._track(began, now, has_ended)
        pacer.spent += seconds
        if pacer.spent > BUSY and not pacer.is_counting:
            pacer.count_passes()
        if seconds > _BLOCKING:
            self.blocked += seconds
            pacer.report_blocking(self._name, seconds)

    def _track(self, began: float, now: float, has_ended: bool) -> None:
        """Update the booking and the lag of a call that has several steps."""
        pacer = self._pacer
        seconds = now - began
        if self._is_paced:
            self._is_paced = False
            pacer.allowance -= seconds
            if self._booked is not None:  # the step was held back after an await
                self._note_step(seconds)
            elif not has_ended and self._name in pacer.spacings and is_load_control_on():
                self._booked = pacer.book(self._name, pacer.backend.clock(), now, seconds)
        elif seconds > _COMPUTING:
            # The loop does not say when a task became ready, so take the earliest time at which it can have.
            self.lag += max(0.0, began - max(self._ended, pacer.ready_since))
            self._note_step(seconds)
        if has_ended and self._booked is not None and not self._has_computed:
            # The step's exception is still in flight. A call that was cancelled or has failed says nothing about cost.
            has_returned = isinstance(sys.exception(), StopIteration)
            self._settle(0.0 if has_returned else None)
        self._ended = now

    def _note_step(self, seconds: float) -> None:
        """Settle the booking at the first step that computes after an await."""
        if seconds > _COMPUTING and not self._has_computed:
            self._has_computed = True
            self._settle(seconds)
            if self._booked is not None and self._booked.seconds:
                self._pacer.begin_round_early()

    def _settle(self, computed: float | None) -> None:
        pacer = self._pacer
        pacer.settle(self._name, pacer.backend.clock(), stopwatch.now(), self._booked or Booking(), computed)

    def return_booking(self) -> None:
        """Undo the booking of a call that has to pass the pacer again, so that it does not wait for itself."""
        if self._booked is not None and not self._has_computed:
            self._settle(None)
            self._booked = None

    def restart(self) -> None:
        """Count the running step as a start, because the work has passed the pacer again."""
        self._is_paced = True

    # --- the limit on running calls ---

    def admit(self, timeout: float, source: object) -> bool:
        """Return whether this call of the connection ``source`` may run. Needed only if the pacer has any limits."""
        pacer = self._pacer
        limit = pacer.running_limits.get(kind_of(self._name, timeout))
        if limit is None or not is_load_control_on():
            return True
        if limit.admit(self, source, pacer.backend.clock()):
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
