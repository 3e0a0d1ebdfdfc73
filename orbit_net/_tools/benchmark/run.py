"""The callers of a benchmark, and when each of them makes its next call."""

from __future__ import annotations

from typing import TYPE_CHECKING

import anyio
from anyio.lowlevel import checkpoint

from orbit_net._base.aio.backend import clock
from orbit_net._base.aio.gather import gather
from orbit_net._base.public import set_module
from orbit_net._tools.benchmark.results import Results
from orbit_net.errors import RpcError
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit_net._tools.benchmark.settings import LoadSettings


@set_module("orbit_net.benchmark")
class Run:
    """Makes the calls of a load, once, by ``call(caller, number)``, and counts what becomes of them.

    ``caller`` is from 0 to the load's concurrency, ``number`` that of the call. What it raises as an
    :class:`~orbit_net.errors.RpcError` is counted; anything else ends the run.

    With a rate the latency of a call counts from when it was *due*, if its caller was still waiting for the server
    then. A caller that waits for a slow answer would else leave out the very calls that would have been slow, and a
    server that stood still for ten seconds would have one slow call instead of thousands: coordinated omission (Gil
    Tene, "How NOT to Measure Latency"; so does his wrk2). What is due while all callers wait is made up for by the
    first that is free; what is still due at the end is in :attr:`never_made`.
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
        """Return when the last call has ended. Cancellation leaves what has been counted, and the calls it ended."""
        self._now = clock()
        self._began = self._now()
        callers = int(min(self.load.concurrency, self.load.most))
        try:
            await gather(self._make_calls, [(caller,) for caller in range(callers)])
        finally:
            self._ended = self._now()

    @property
    def elapsed(self) -> float:
        """Seconds since the beginning, or from there to the end."""
        if self._now is None:
            return 0.0
        return (self._now() if self._ended is None else self._ended) - self._began

    @property
    def waiting(self) -> list[float]:
        """How long each call that has not ended is under way; after a cancellation, those that it has ended."""
        elapsed = self.elapsed
        return [elapsed - since for since in self._open.values()]

    @property
    def never_made(self) -> int:
        """How many calls are due by now, and were not made because every caller waited until now, or to the end."""
        return max(0, self.load.due_before(self.elapsed) - self._taken)

    def _next(self) -> int | None:
        """Return the number of the next call; None when there is no further one."""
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
                    # Event loops wake late by up to a millisecond, which is no fault of the server: it counts from now.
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
            await checkpoint()  # without a connection calls fail at once, and nobody else would have a turn
            return error.status, error.message or ""
        return Status.OK, ""

    def __repr__(self) -> str:
        return f"<Run of {self.elapsed:.1f} s, {len(self._open)} calls open, {self.results!r}>"
