"""Spaces the starts of a method that computes after an await. Sans-IO: times are arguments.

The problem
-----------

The start queue limits how much time calls spend up to their first await. That is not enough for this handler::

    async def render(self, request):
        rows = await database.fetch(request.query)  # 50 ms
        return build_report(rows)  # 20 ms

The handler's start is cheap, and the loop is idle during the await. So a batch of 100 calls would start together,
resume together, and hold the loop for 2 s. Health checks would fail, and timeouts inside the handlers would fire. Under
overload, more calls would arrive during those 2 s, so each batch would be larger than the one before.

The idea
--------

When a call starts, it reserves (*books*) time on the event loop: the average time that the method's recent calls have
spent computing after an await. The method's bookings line up one after another, as in a calendar. The next call of the
method waits while the calendar is full for more than 30 ms ahead. The calls thus start at intervals, and so they also
resume at intervals. If the application makes every pass long, 30 ms per pass would be too little. The calendar then
holds the usual share of queued work (:func:`~orbit_net._rpc.burst.share_beside`).

Spacing starts once two calls of a method have computed after an await.

An example
----------

The 100 calls of ``render`` arrive together, and earlier calls have shown that each computes for 20 ms. Apart from the
probes of :mod:`.batching`, they start as follows::

    t = 0       Two calls start, and book the loop until 0.04.
    t = 0.01    The third starts, and so does another every 20 ms.
    t = 0.05    The first ones resume. From here on the loop is busy, in short passes.
    t = 2.05    The last call ends, as it would have without spacing.

The cost
--------

Spacing is the only rule of overload control under which a call waits although the loop may be idle. It is also the only
one that predicts a call's cost from earlier calls.

If the prediction is right, the wait costs little: the call would have waited for the other calls' computation anyway.
If the prediction is wrong, six safeguards limit the harm:

- Only calls of the same method wait, and spacing rejects none of them.
- The predicted cost covers only a call's first stretch of computation after an await. Suppose that a method computes
  for 1 s in all, but yields to the event loop every 5 ms. Each call then books only 5 ms, and so delays the next call
  very little.
- The prediction ignores the single most expensive recent call, so one unusually slow call does not make the others
  wait.
- A call that returns without computing frees the time that it has booked, and lowers the predicted cost.
- Calls that share their work, as in a group commit, start together. :mod:`.batching` detects them.
- Spacing stops if the started calls do not compute after all, for example because their backend has hung. All waiting
  calls then start, after at most 0.25 s.

The last safeguard works like a countdown, which starts at 0.25 s. When a call first computes after an await, twice the
duration is added to the countdown, up to the initial 0.25 s. A computation of 20 ms thus pays for 40 ms of spacing, so
spacing continues only while the calls keep the loop about half busy.

Limits
------

Calls still resume together in three cases, and a health check may then time out:

- They are the method's first calls, so the server does not yet know how long it computes.
- The await lasts more than 0.25 s. If no call has resumed by then, the server starts the remaining calls together.
- Each call computes again and again, as a streaming call does. Spacing accounts only for the first computation.

A probe for shared work lowers the goodput if the costs of calls vary widely. A handler that batches its calls needs a
few batches to be recognised, so calls with short timeouts can expire in a burst. On trio, a healthy batch can take a
third longer than without spacing.
"""

from __future__ import annotations

from collections import deque
from itertools import islice
from math import inf
from typing import Final

from orbit_net._rpc.overload.batching import Backlog, Batching, Group

_AHEAD: Final = 0.03
"""Seconds of computation that may be booked, and so about the length of a pass. Less would leave the loop idle."""
_LONGEST_AWAIT: Final = 0.25
"""Seconds for which calls are spaced although none has resumed: the most that they wait on an idle loop in a row."""
_EXTENSION: Final = 2
"""Seconds for which spacing goes on for each second that its calls compute. A loop that is mostly idle needs none."""
_SAMPLES: Final = 32
"""The calls from which the cost is taken. With fewer, a chance run of cache hits would release a whole backlog."""
_CHEAP_RUN: Final = 8
"""Cheap calls in a row after which a method without a backlog is forgotten, as when only its cold start was costly."""
_MAX_DRIFT: Final = 0.5
"""The share of real time by which the loop's clock may differ and count as running. A frozen one differs by all."""


class Spacing:
    """The bookings of one method.

    Attributes:
        cost: The seconds that a call books: the mean of the recent ones, without the longest.
        batching: The calls that start together in spite of the bookings.
    """

    def __init__(self, now: float, real_now: float) -> None:
        self.cost = 0.0
        self.batching = Batching()
        self._samples: deque[float] = deque(maxlen=_SAMPLES)
        self._ahead = _AHEAD
        self._booked_until = -inf
        self._give_up_at = now
        """The time from which all calls may start, unless more have computed by then."""
        self._created_at = now, real_now

    def is_needed(self, *, has_backlog: bool) -> bool:
        """Return whether any recent call has computed, or may have had its work done by another."""
        recent = islice(reversed(self._samples), _SAMPLES if has_backlog else _CHEAP_RUN)
        return any(recent) or self.batching.is_needed

    @property
    def opens_at(self) -> float:
        """The time from which the next call may start."""
        if self.batching.is_filling:
            return -inf
        return min(self._booked_until - self._ahead, self._give_up_at)

    def room(self, now: float) -> float:
        """Return how many calls may start now, which may be infinitely many."""
        if now < self.opens_at:
            return 0
        free = now + self._ahead - max(self._booked_until, now)
        has_given_up = self._booked_until > now >= self._give_up_at
        if has_given_up or not self.cost:
            return inf
        return max(1 + max(0.0, free) // self.cost, self.batching.room)

    def set_share(self, seconds: float) -> None:
        """Let calls book the ``seconds`` per pass that they have earned beside a busy application."""
        self._ahead = max(_AHEAD, seconds)

    def note_backlog(self, now: float, calls: int, time_left: float, max_probe: float) -> None:
        """Probe, if that is due. The arguments are those of a :class:`Backlog`."""
        if not self.cost:
            return
        mean = sum(self._samples) / len(self._samples)  # with the longest, or a probe would risk more than it may
        spaced = 1 + int(self._ahead / mean)
        self.batching.probe(now, Backlog(calls, mean, spaced, time_left, max_probe))

    def book(self, now: float, real_now: float) -> float:
        """Book the time of a starting call, and return its seconds. ``real_now`` is the time of the stopwatch."""
        if not self._is_clock_running(now, real_now):
            return 0.0
        if self._booked_until <= now:
            self._booked_until = now
            self._give_up_at = now + _LONGEST_AWAIT
        seconds = min(self.cost, self.batching.cost)
        self._booked_until += seconds
        return seconds

    def settle(self, now: float, booked: float, computed: float | None, group: Group | None = None) -> None:
        """Record the seconds that a call has first ``computed`` after an await, and return the rest of its booking.

        They are 0 if it has returned without computing, and None if it was cut short. ``group`` is the one it joined.
        """
        self._booked_until -= max(0.0, booked - (computed or 0.0))
        self.batching.settle(now, group, computed)
        if computed and group is not None and group.is_probe:
            # A call that started now could add its work to the rest of the probe, which would then seem to share none.
            self._booked_until = max(self._booked_until, now + group.pending * booked)
        if computed is None:
            return
        self._give_up_at = min(max(self._give_up_at, now) + _EXTENSION * computed, now + _LONGEST_AWAIT)
        samples = self._samples
        samples.append(computed)
        self.cost = (sum(samples) - max(samples)) / max(1, len(samples) - 1)

    def _is_clock_running(self, now: float, real_now: float) -> bool:
        """Return whether the loop's clock has followed the stopwatch. A wait on a frozen one would never end."""
        created_at, real_created_at = self._created_at
        real_age = real_now - real_created_at
        return abs(now - created_at - real_age) < _MAX_DRIFT * real_age
