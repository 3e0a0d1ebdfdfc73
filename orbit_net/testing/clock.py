"""Virtual time for tests: a manually advanced clock, and an event loop clock that skips idle waits."""

from __future__ import annotations

import math
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from orbit_net._base.aio.backend import running_loop, trio_mock_clock, trio_module
from orbit_net._base.observe.topics import stopwatch
from orbit_net._base.public import set_module
from orbit_net._base.validation import duration
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Iterator
    from datetime import timedelta

__all__ = ["VirtualClock", "virtual_time"]

_GRAIN: Final = 2.0**-20
"""Seconds of which the first instant of virtual time is a multiple: up to 2**33 s a float has all of its bits."""


@set_module("orbit_net.testing")
class VirtualClock:
    """A clock that moves only when it is advanced. Call it to get the time in seconds.

    Pass it to anything that takes ``now`` or ``clock``: keepalive and backoff policies, breakers, pools, registries.

    Example::

        clock = VirtualClock()
        tracker = Keepalive(10.0, 20.0, without_calls=True)
        clock.advance(10.0)
        assert tracker.act(clock(), last_read=0.0, calls=True) is KeepaliveAction.PING
    """

    def __init__(self, now: float = 0.0) -> None:
        self.now = now

    def __call__(self) -> float:
        """Return the current virtual time in seconds."""
        return self.now

    def advance(self, seconds: float | timedelta) -> float:
        """Advance the clock and return the new time. Raises :class:`ConfigurationError` for a negative duration."""
        self.now += duration("the time to pass", seconds, zero=True)
        return self.now

    def __repr__(self) -> str:
        return f"<VirtualClock at {self.now:g} s>"


@asynccontextmanager
async def virtual_time(*, patience: float | timedelta = 0.0) -> AsyncIterator[None]:
    """Run a block in virtual time: whenever all tasks are waiting, the clock jumps to the next timer.

    The clock is stopped while a task runs, so results do not depend on the machine's speed. Over memory streams, hours
    of deadlines, backoffs and keepalives take microseconds and fire in order. Sockets and threads need real time: the
    loop waits ``patience`` real seconds for them before each jump. Deadlines of enclosing scopes follow the same clock.

    The start time is rounded up by less than a microsecond, so that ``sleep(5)`` advances the clock by exactly 5.

    This patches the running event loop. On asyncio it needs a standard library loop, and raises
    :class:`ConfigurationError` otherwise. After the block, the clock continues from the virtual time.
    """
    seconds = duration("patience", patience, zero=True)
    loop = running_loop()
    if hasattr(loop, "call_soon_threadsafe"):
        with _Jumping(loop, seconds), _stopped_by(loop.time):
            yield
        return
    clock = _clock_of_trio()
    threshold, rate = clock.autojump_threshold, clock.rate
    clock.autojump_threshold, clock.rate = seconds, 0.0
    if rate:  # it was running
        clock.jump(_round_instant(clock.current_time()) - clock.current_time())
    try:
        with _stopped_by(clock.current_time):
            yield
    finally:
        clock.autojump_threshold, clock.rate = threshold, rate


def _round_instant(now: float) -> float:
    """Return the next instant without the last bits, which a sum would lose when it passes a power of two."""
    return math.ceil(now / _GRAIN) * _GRAIN


@contextmanager
def _stopped_by(now: Callable[[], float]) -> Iterator[None]:
    """Make observers measure call durations on the same clock."""
    before, stopwatch.now = stopwatch.now, now
    try:
        yield
    finally:
        stopwatch.now = before


def _clock_of_trio() -> Any:
    """Return the running trio's mock clock, permanently replacing the real clock if necessary."""
    lowlevel = trio_module().lowlevel
    clock = lowlevel.current_clock()
    if hasattr(clock, "autojump_threshold"):
        return clock
    jumping = trio_mock_clock()
    jumping.jump(clock.current_time() - jumping.current_time())  # deadlines that were set before stay where they are
    # trio takes a clock only when it starts, which is not where a test begins: runners of tests start it.
    lowlevel.current_task()._runner.clock = jumping  # noqa: SLF001
    return jumping


class _Jumping:
    """Patches an asyncio loop's selector to advance the clock instead of waiting for a timer."""

    def __init__(self, loop: Any, patience: float) -> None:
        selector = getattr(loop, "_selector", None)
        if selector is None:
            raise ConfigurationError(
                f"virtual time does not support {type(loop).__name__}: use a standard asyncio loop"
            )
        self._loop = loop
        self._selector = selector
        # The loop's own, whatever block stands around this one, or has stood on this loop before.
        self._select = partial(type(selector).select, selector)
        self._real = partial(type(loop).time, loop)
        self._patience = patience
        self._before = selector.select, loop.time, loop._clock_resolution  # noqa: SLF001 - as the selector
        self._clock = loop.time if isinstance(loop.time, VirtualClock) else VirtualClock(_round_instant(loop.time()))

    def __enter__(self) -> None:
        self._loop.time = self._clock
        self._selector.select = self._jump

    def __exit__(self, *_: object) -> None:
        self._selector.select, clock, self._loop._clock_resolution = self._before  # noqa: SLF001
        if clock is not self._clock:
            real, ahead = self._real, self._clock() - self._real()
            self._loop.time = lambda: real() + ahead

    def _jump(self, timeout: float | None = None) -> Any:
        # The loop calls what is due within a nanosecond before its time. A task that waits for what is left until a
        # deadline would find the same left again and again, for the clock stands: so nothing is called early.
        self._loop._clock_resolution = math.ulp(self._clock())  # noqa: SLF001
        # Something is ready to run, or nobody waits for time: the clock stands.
        if timeout is None or timeout <= 0:
            return self._select(timeout)
        ready = self._select(min(timeout, self._patience))
        if not ready:
            self._clock.now += timeout
        return ready
