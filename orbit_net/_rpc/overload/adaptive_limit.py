"""The limit of ``ConcurrencyLimit()``, for a queue that the server cannot measure. Sans-IO: times are arguments.

The problem
-----------

A handler that waits for a database's connection pool is in a queue, and admitting fewer calls would shorten its wait. A
handler that waits for a slow backend is in no queue, and a limit would only reject calls that could succeed. The server
sees the same thing in both cases: a handler that awaits for a long time.

The idea
--------

Infer the queue from latency, and then test the inference. The lowest latency seen is the *baseline*, and anything above
it counts as time in the queue. Calls that are far faster than the mean, such as cache hits, have bypassed the queue and
are ignored.

1. **Infer.** A growing queue slows all calls down, and does so before any of them misses its deadline. The server
   starts to limit concurrency only when it sees all four of these signs of a growing queue:

   - No call is fast any more.
   - Some calls are slow.
   - Several calls have missed their deadlines.
   - Concurrency has grown meanwhile.

   An outage, a long poll or a long tail of latencies does not show all four signs.
2. **Rule out a slower backend.** Behind a queue, latency grows in proportion to the number of running calls. If latency
   has grown much faster than that, the backend itself has slowed down. The new latency becomes the baseline, and no
   limit starts.
3. **Limit.** The first limit aims to halve the latency. The server looks up the last time that calls took about half as
   long as now, and uses the concurrency of that time as the limit. From there the limit is adjusted like any
   :class:`RunningLimit`.
4. **Verify that the limit helps.** If calls wait in a queue at the backend, latency is proportional to concurrency
   (Little's law). Suppose that latency peaked at 0.8 s with 80 running calls. The server keeps lowering the limit as
   long as calls remain slow. At a limit of 20 calls, a quarter of the peak, latency should be down to 0.2 s.

   A backlog may still be draining, so the check requires only that latency has halved, here to 0.4 s. If latency is
   still higher than that, the backend itself has become slow. The limit then ends, and the current latency is the new
   baseline.
5. **Try again.** If a limit has helped a method before, the server does not give up after one failed check. It tries a
   limit again if calls keep failing for four timeouts, such as 4 s for a timeout of 1 s.

Trying again is needed after the backend has hung. No limit helps during the hang, so the limit ends, and a long queue
builds up at the backend. After the hang, that queue keeps all calls timing out. Their latency is high but no longer
rising, so step 1 would never start a new limit.

An example
----------

A pool has 10 connections, and a query takes 0.1 s, so the pool serves 100 calls per second. Calls arrive at 200 per
second, with a timeout of 1 s::

    t = 0.1    The first call ends. The baseline is 0.1 s.
    t = 1      Calls take 0.55 s, halfway from the baseline to the timeout. From here on they count as slow.
    t = 1.9    Four calls have timed out. When the fourth started, 100 calls were running. When the calls that
               took half as long started, about 50 were running. So the first limit is about 50.
    later      The limit moves between about 20 and 65. Half of the calls are rejected, and the rest are in time.
"""

from __future__ import annotations

from math import frexp, inf, ldexp
from typing import Final

from orbit_net._rpc.overload.limits import MIN_RUNNING, MISSES, Outcome, RunningLimit

_PATIENCE: Final = 1.0
"""Seconds after which a call without a deadline counts as late. Otherwise such calls would never start a limit."""
_PATIENCE_FACTOR: Final = 3
"""The multiple of the baseline that is added to that, for a method that is slow even without a queue."""
_SLOW: Final = 0.5
"""The share of the time between the baseline and the timeout from which a call is slow, but still in time."""
_GROWTH: Final = 1.5
"""The growth of concurrency that suggests a queue. A queue doubles it between slow and late; steady load does not."""
_JUMP: Final = 2
"""The growth of the latency per running call from which the backend itself has slowed. A queue keeps it constant."""
_RECENT: Final = 2
"""Latencies for which the highest concurrency is kept. In a burst, any one call may have started first."""
_TRIVIAL: Final = 0.05
"""The share of the mean latency below which a call, such as a cache hit, has bypassed the queue and is ignored."""
_SMOOTHING: Final = 1 / 32
"""The weight of one call in the mean latency. The mean has to outlast a run of cache hits."""
_PROBE: Final = 0.25
"""The share of the concurrency at which latency must have halved. The margin covers a backlog that still drains."""
_HELPED: Final = 0.5
"""The share of the peak latency to which calls must fall at that concurrency. Behind a queue they fall to a quarter."""
_RETRY: Final = 4.0
"""Timeouts without a fast call after which a limit is tried again. A try itself takes about as long."""


class AdaptiveLimit(RunningLimit):
    """The limit of one method, inferred from latency.

    Attributes:
        active: The number of running calls, also of those that hang and no longer count against the limit.
    """

    def __init__(self) -> None:
        super().__init__()
        self.active = 0
        self._baseline = inf
        self._mean = 0.0
        self._by_latency: dict[int, tuple[float, int]] = {}
        """For each power of two of the latency: the time and concurrency of the recent call with the highest."""
        self._has_slowed = False
        self._misses = 0
        self._peak_concurrency = 0
        self._peak_latency = 0.0
        """Both peaks cover the latest unbroken series of calls that have waited too long under the limit."""
        self._unhelped = 0
        self._has_helped = False
        self._failing_since = inf
        """The time of the last fast call, or of the end of the last limit."""

    def enter(self, call: object, source: object, now: float) -> int:
        """Admit a call and return the concurrency with it, or reject it and return 0."""
        if not self.admit(call, source, now):
            return 0
        self.active += 1
        return self.active

    def leave(self, call: object) -> None:
        """Stop counting a call that has ended."""
        self.active -= 1
        self.release(call)

    def observe(self, now: float, latency: float, concurrency: int, timeout: float, *, is_cancelled: bool) -> None:
        """Adapt to a call that has finished or timed out. ``concurrency`` is the result of its :meth:`enter`.

        ``timeout`` is infinite for a call without a deadline.
        """
        self._mean += _SMOOTHING * (latency - self._mean)
        if latency < _TRIVIAL * self._mean:
            return
        if not is_cancelled:
            self._baseline = min(self._baseline, latency)
            self._note_latency(now, latency, concurrency)
        if timeout == inf:
            timeout = _PATIENCE + _PATIENCE_FACTOR * self._baseline
        # From here on, all times are those beyond the baseline.
        available = timeout - self._baseline
        if not available > 0:  # no call has ever been in time
            return
        queued = max(0.0, latency - self._baseline)
        call = Outcome(queued, queued, available, is_cancelled)
        if self.limit == inf:
            self._infer_queue(now, call, latency, concurrency)
            return
        arrived = now - latency
        self._steer(now, call, arrived)
        if arrived >= self._limited_at:
            self._verify(now, call, latency, concurrency)

    def _note_latency(self, now: float, latency: float, concurrency: int) -> None:
        _, power = frexp(latency)
        noted_at, highest = self._by_latency.get(power, (-inf, 0))
        if concurrency >= highest or now - noted_at > _RECENT * latency:
            self._by_latency[power] = now, concurrency

    def _faster_than(self, latency: float) -> dict[int, tuple[float, int]]:
        """Return the entries of ``_by_latency`` for the calls that took about half of ``latency``, or less."""
        _, too_slow = frexp(latency / _GROWTH)
        return {power: noted for power, noted in self._by_latency.items() if power < too_slow}

    def _concurrency_at_half(self, latency: float) -> float:
        """Return the concurrency at which calls last took about half as long, or less. Infinite if none has.

        The timeout is no measure for this. It shrinks while a client queues calls for a stream of its connection.
        """
        _, concurrency = max(self._faster_than(latency).values(), default=(0.0, inf))  # the latest note
        return concurrency

    def _has_jumped(self, latency: float, concurrency: int) -> bool:
        """Return whether a call was much slower than the calls ahead of it can explain, by Little's law."""
        if self._has_helped:  # there is a queue, and the next try of a limit needs the notes of faster times
            return False
        per_call = [ldexp(1, power) / fewer for power, (_, fewer) in self._faster_than(latency).items()]
        return latency / concurrency > _JUMP * max(per_call, default=inf)

    def _infer_queue(self, now: float, call: Outcome, latency: float, concurrency: int) -> None:
        if call.waited <= _SLOW * call.timeout:
            self._has_slowed = False
            self._misses = 0
            self._failing_since = now
        elif not call.is_cancelled and self._has_jumped(latency, concurrency):
            self._baseline = latency  # the next fast call undoes this
            self._by_latency.clear()
            self._has_slowed = False
        elif not call.is_miss:
            self._has_slowed = True
        elif self._has_slowed or (self._has_helped and now - self._failing_since > _RETRY * latency):
            self._misses += 1
            if self._misses >= MISSES:
                self._limit_if_grown(now, call, latency, concurrency)
        elif not call.is_cancelled:
            self._baseline = latency  # a jump, which no queue causes; the next fast call undoes this

    def _limit_if_grown(self, now: float, call: Outcome, latency: float, concurrency: int) -> None:
        """Start the limit if concurrency has grown together with latency, as it does behind a queue."""
        fewer = self._concurrency_at_half(latency)
        if concurrency >= _GROWTH * fewer:
            self._wait.cut(now, call.timeout)
            self._impose(now, fewer, latency)
            self._clear_probe()

    def _verify(self, now: float, call: Outcome, latency: float, concurrency: int) -> None:
        """End the limit if fewer calls have not been faster."""
        if call.waited <= self._target(now):
            self._has_helped = True
            self._clear_probe()
            return
        self._peak_concurrency = max(self._peak_concurrency, concurrency)
        self._peak_latency = max(self._peak_latency, latency)
        self._misses = self._misses + 1 if call.is_miss else 0
        if self._misses == MISSES:  # steering alone would take many round trips to reach a verdict
            self.limit = max(MIN_RUNNING, min(self.limit, _PROBE * self._peak_concurrency))
        # The real latency of a cancelled call is unknown, so it may have fallen. Only the lowest limit settles that.
        few = 0.0 if call.is_cancelled else _PROBE * self._peak_concurrency
        if concurrency <= max(few, MIN_RUNNING) and latency > _HELPED * self._peak_latency:
            self._unhelped += 1
        if self._unhelped >= MISSES:
            if not call.is_cancelled:
                self._baseline = latency
            self._failing_since = now
            self._lift()

    def _clear_probe(self) -> None:
        self._peak_concurrency = 0
        self._peak_latency = 0.0
        self._misses = 0
        self._unhelped = 0

    def _lift(self) -> None:
        super()._lift()
        self._has_slowed = False
        self._clear_probe()
