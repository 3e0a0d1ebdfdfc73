"""The warning about a write to a log that does not finish.

The writing thread is blocked, so the event loop checks. Its timer belongs to no task, and so goes on while a cancelled
task waits for the write, as in ``aclose()``. It runs only after a write has started. Checks are counted instead of
seconds: a write reads no clock, and a pause of the event loop is not blamed on the disk.
"""

from __future__ import annotations

import logging
from contextlib import closing, contextmanager
from math import inf
from time import perf_counter
from typing import TYPE_CHECKING, Final, TypeVar

import anyio

from orbit_net._base.aio.backend import current_backend, trio_module
from orbit_net._base.aio.threads import run_to_completion
from orbit_net._base.observe.topics import stopwatch

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

Result = TypeVar("Result")

_log: Final = logging.getLogger("orbit_net.disk")

_INTERVAL: Final = 1.0
"""Seconds between checks. A busy log sets one timer in that time, however often it is written."""
_APPEND_CHECKS: Final = 6
"""Intervals that an append may take. A Raft leader steps down after 5 s, and its warning then replaces this one."""
_BULK_CHECKS: Final = 20
"""Intervals for loading or storing a whole state: longer, but within the 30 s that Kubernetes gives a pod to stop."""


class StuckWriteWatch:
    """Logs one warning for each stall of ``log``, whose ``repr`` names its directory. Only for the event loop."""

    def __init__(self, log: object) -> None:
        self._log = log
        self._checks = 0
        self._writes: dict[object, tuple[int, int]] = {}
        """For each unfinished write, the checks before its start and the intervals that it may take."""
        self._is_reported = False
        self._cancel_timer: Callable[[], object] | None = None

    def start(self, *, is_bulk: bool = False) -> object:
        """Record the start of a write, and return the argument for :meth:`end`."""
        write = object()
        self._writes[write] = self._checks, _BULK_CHECKS if is_bulk else _APPEND_CHECKS
        if self._cancel_timer is None and not is_time_virtual():
            self._cancel_timer = _call_later(_INTERVAL, self._check)
        return write

    def record_progress(self, write: object) -> None:
        """Count the time of a write that is done in pieces from now. The writing thread may call this."""
        if (entry := self._writes.get(write)) is not None:
            self._writes[write] = self._checks, entry[1]

    def end(self, write: object) -> None:
        """Record that a write has succeeded or failed."""
        self._writes.pop(write, None)
        if not self._writes:
            self._is_reported = False

    @contextmanager
    def writing(self, *, is_bulk: bool = False) -> Iterator[object]:
        """Treat the block as one write, and yield the argument for :meth:`record_progress`."""
        write = self.start(is_bulk=is_bulk)
        try:
            yield write
        finally:
            self.end(write)

    def mark_reported(self) -> None:
        """Log nothing about the current stall, because the caller has."""
        self._is_reported = bool(self._writes)

    def close(self) -> None:
        """Stop the timer."""
        self._writes.clear()
        if self._cancel_timer is not None:
            self._cancel_timer()
            self._cancel_timer = None

    def _check(self) -> None:
        self._cancel_timer = None
        if self._is_reported or not self._writes:
            return
        for started, limit in self._writes.values():
            if self._checks - started >= limit:
                self._is_reported = True
                _log.warning(
                    "a write to %r is stuck: it has not finished after %g s. Check the disk. Closing waits for the "
                    "write, and the log stays locked until it ends",
                    self._log,
                    limit * _INTERVAL,
                )
                return
        self._checks += 1
        self._cancel_timer = _call_later(_INTERVAL, self._check)


async def run_watched(log: object, function: Callable[..., Result], *args: object, is_bulk: bool = False) -> Result:
    """Call a function that writes to ``log`` as :func:`run_to_completion` does, with a watch of its own."""
    with closing(StuckWriteWatch(log)) as watch, watch.writing(is_bulk=is_bulk):
        return await run_to_completion(function, *args)


def is_time_virtual() -> bool:
    """Return whether the clock would jump to a timer while the write runs in its thread."""
    if stopwatch.now is not perf_counter:
        return True
    if current_backend().call_at is not None:  # asyncio, whose loops have no clock to inspect
        return False
    threshold: float = getattr(trio_module().lowlevel.current_clock(), "autojump_threshold", inf)  # of a MockClock
    return threshold < inf


def _call_later(delay: float, callback: Callable[[], None]) -> Callable[[], object]:
    """Schedule a callback outside the caller's cancel scopes, and return the function that cancels it."""
    backend = current_backend()
    if backend.call_at is not None:
        cancel: Callable[[], object] = backend.call_at(backend.clock() + delay, callback).cancel
        return cancel
    scope = anyio.CancelScope()

    async def timer() -> None:  # trio has no timers without a task
        with scope:
            await anyio.sleep(delay)
        if not scope.cancel_called:
            callback()

    backend.spawn(timer)
    return scope.cancel
