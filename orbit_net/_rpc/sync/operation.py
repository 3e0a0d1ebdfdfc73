"""What one thread waits for while the event loop of another does it."""

from __future__ import annotations

import time
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Generic, TypeVar

import anyio
import anyio.from_thread

from orbit_net._base.aio.backend import is_loop_shutdown
from orbit_net._rpc.deadline import inherited_deadline

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit_net._rpc.sync.threads import Threads


Result = TypeVar("Result")


class Operation(Generic[Result]):
    """``await function(*args)``, with the deadline of the handler that the thread works for, if it does.

    Made and awaited by one thread, and carried out by the loop of another, in a copy of the first one's context.
    """

    __slots__ = (
        "_args",
        "_cancelled",
        "_done",
        "_error",
        "_function",
        "_lock",
        "_result",
        "_scope",
        "_seconds",
        "_threads",
    )

    def __init__(self, function: Callable[..., Awaitable[Result]], args: tuple[Any, ...], threads: Threads) -> None:
        self._function = function
        self._args = args
        self._threads = threads
        self._lock = threads.new_lock()
        self._lock.acquire()
        self._done = False
        self._seconds = _seconds_left()
        self._scope: anyio.CancelScope | None = None
        self._cancelled = False
        self._error: BaseException | None = None

    # --- in the thread that waits ----------------------------------------------------------------

    def wait(self) -> None:
        """Wait for the end. Raises only what a signal does."""
        self._threads.acquire(self._lock)

    def result(self) -> Result:
        """Return or raise what has come of it, once."""
        if self._error is None:
            return self._result
        try:
            raise self._error
        finally:
            self._error = None  # the two would hold each other until a full collection

    # --- in the loop -----------------------------------------------------------------------------

    async def run(self) -> bool:
        """Do it, and return whether it is done; else the loop ends. What it raises is for the thread that waits."""
        if self._cancelled:
            return True  # what never waits would be done all the same
        if self._seconds is not None:
            inherited_deadline.set(anyio.current_time() + self._seconds)
        self._scope = anyio.CancelScope()
        try:
            with self._scope:
                self._result = await self._function(*self._args)
        except BaseException as error:  # noqa: BLE001 - see above
            if is_loop_shutdown(error):
                return False
            self._error = error
        return True

    def end(self, error: BaseException | None = None) -> None:
        """Wake who waits, by an error if there is one."""
        if not self._done:
            self._done = True
            self._error = error or self._error
            self._lock.release()

    def cancel(self) -> None:
        """Stop, or do not begin: nobody waits any more."""
        self._cancelled = True
        if self._scope is not None:
            self._scope.cancel()


def _seconds_left() -> float | None:
    """Return how long the handler has that this thread works for; each event loop has a clock of its own."""
    until = inherited_deadline.get()
    if until is None:
        return None
    for clock in (anyio.current_time, lambda: anyio.from_thread.run_sync(anyio.current_time)):
        with suppress(RuntimeError):  # this is no task; this is no thread of anyio's
            return until - clock()
    return until - time.monotonic()  # asyncio's clock, whose own threads are what is left
