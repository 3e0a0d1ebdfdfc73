"""Schedules the concurrent workers that make a benchmark's calls, in a closed loop or at a fixed rate."""

from __future__ import annotations

from typing import TYPE_CHECKING

import anyio
from anyio.lowlevel import checkpoint

from orbit_net._base.aio.gather import gather
from orbit_net._base.observe.topics import stopwatch
from orbit_net._base.public import set_module
from orbit_net._tools.benchmark.results import Results
from orbit_net.errors import RpcError
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit_net._tools.benchmark.settings import LoadSettings


@set_module("orbit_net.benchmark")
class Run:
    """One run of a gRPC load test: repeatedly awaits ``call(caller, number)`` at the concurrency and rate in ``load``.

    ``caller`` is the index of the concurrent caller, and ``number`` that of the call. An
    :class:`~orbit_net.errors.RpcError` is recorded; any other exception ends the run.

    At a fixed rate, the latency of a delayed call is measured from its scheduled start. This corrects for coordinated
    omission (Gil Tene, "How NOT to Measure Latency", and wrk2): otherwise a server that stalls for ten seconds would
    show one slow call instead of thousands. Calls that were scheduled but never started are counted in
    :attr:`never_made`.
    """

    def __init__(self, load: LoadSettings, call: Callable[[int, int], Awaitable[None]]) -> None:
        self.load = load
        self.results = Results()
        self._call = call
        self._now: Callable[[], float] | None = None
        self._began = 0.0
        self._ended: float | None = None
        self._taken = 0
        self._open: dict[int, float] = {}

    async def run(self) -> None:
        """Run the benchmark until its last call has finished. If cancelled, the partial results remain available."""
        self._now = stopwatch.now
        self._began = self._now()
        callers = int(min(self.load.concurrency, self.load.most))
        try:
            await gather(self._make_calls, [(caller,) for caller in range(callers)])
        finally:
            self._ended = self._now()

    @property
    def elapsed(self) -> float:
        """Seconds since the run started, or its total duration once it has finished."""
        if self._now is None:
            return 0.0
        return (self._now() if self._ended is None else self._ended) - self._began

    @property
    def waiting(self) -> list[float]:
        """The age in seconds of each benchmark call in flight; after a cancellation, of each cancelled call."""
        elapsed = self.elapsed
        return [elapsed - since for since in self._open.values()]

    @property
    def never_made(self) -> int:
        """The number of calls of a fixed-rate benchmark that are overdue because all concurrent workers were busy."""
        return max(0, self.load.due_before(self.elapsed) - self._taken)

    def _next(self) -> int | None:
        """Return the number of the next call, or None if the run is complete."""
        number = self._taken
        duration = self.load.duration
        over = duration is not None and max(self.elapsed, self.load.due_at(number)) >= duration
        if over or number >= self.load.most:
            return None
        self._taken += 1
        return number

    async def _make_calls(self, caller: int) -> None:
        while (number := self._next()) is not None:
            since = self.elapsed
            if self.load.rate is not None:
                due = self.load.due_at(number)
                if due > since:
                    # Timers fire up to a millisecond late, which is not the server's latency: measure from now.
                    await anyio.sleep(due - since)
                    since = self.elapsed
                else:
                    since = due
            self._open[caller] = since
            status, text = await self._outcome(caller, number)
            del self._open[caller]
            ended = self.elapsed
            self.results.add(status, ended - since, ended, text)

    async def _outcome(self, caller: int, number: int) -> tuple[Status, str]:
        try:
            await self._call(caller, number)
        except RpcError as error:
            await checkpoint()  # without a connection, calls fail without yielding to the event loop
            return error.status, error.message or ""
        return Status.OK, ""

    def __repr__(self) -> str:
        return f"<Run of {self.elapsed:.1f} s, {len(self._open)} calls open, {self.results!r}>"
