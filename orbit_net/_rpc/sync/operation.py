"""Runs an async operation on the background event loop thread while a synchronous caller waits for it."""

from __future__ import annotations

import sys
import time
from contextlib import nullcontext, suppress
from contextvars import copy_context
from typing import TYPE_CHECKING, Any, Final, Generic, TypeVar

import anyio
import anyio.from_thread

from orbit_net._base.aio.backend import is_loop_shutdown
from orbit_net._rpc.deadline import inherited_deadline

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit_net._rpc.sync.threads import Threads


Result = TypeVar("Result")

_NO_SCOPE: Final = nullcontext()


class Operation(Generic[Result]):
    """``await function(*args)``, run on the loop thread in a copy of the waiting thread's context.

    If that thread works for a handler, the operation inherits the handler's deadline. ``cancellable=False`` saves
    the cost of a cancel scope, for an operation whose owner never calls :meth:`cancel`.
    """

    __slots__ = (
        "_args",
        "_cancellable",
        "_cancelled",
        "_error",
        "_function",
        "_result",
        "_scope",
        "_seconds",
        "context",
        "lock",
    )

    def __init__(
        self,
        function: Callable[..., Awaitable[Result]],
        args: tuple[Any, ...],
        threads: Threads,
        *,
        cancellable: bool = True,
    ) -> None:
        self.context = copy_context()
        self._function = function
        self._args = args
        self.lock = threads.new_lock()
        """Held until the operation has ended."""
        self.lock.acquire()
        self._seconds = _seconds_left()
        self._scope: anyio.CancelScope | None = None
        self._cancellable = cancellable
        self._cancelled = False
        self._error: BaseException | None = None

    # --- called by the waiting thread ---

    def result(self) -> Result:
        """Return the result or raise the exception. Call it once."""
        if self._error is None:
            return self._result
        try:
            raise self._error
        finally:
            self._error = None  # breaks a reference cycle

    # --- called on the loop ---

    async def run(self) -> bool:
        """Run the operation and store its outcome. Return False if the loop's shutdown cancelled it."""
        if self._cancelled:
            return True  # a cancel scope would not stop a function that never suspends
        claim_for_asyncio()
        if self._seconds is not None:
            inherited_deadline.set(anyio.current_time() + self._seconds)
        with anyio.CancelScope() if self._cancellable else _NO_SCOPE as self._scope:
            try:
                self._result = await self._function(*self._args)
            except BaseException as error:  # noqa: BLE001 - re-raised in the waiting thread
                if not self._cancelled:  # a cancelled operation has no waiting caller
                    if is_loop_shutdown(error):
                        return False
                    self._error = error
            finally:
                self._scope = None
        return True

    def cancel(self) -> None:
        """Cancel the operation, or keep it from starting."""
        self._cancelled = True
        if self._scope is not None:
            self._scope.cancel()


def claim_for_asyncio() -> None:
    """Make sniffio report asyncio in this context, which may be a copy of a trio task's."""
    sniffio = sys.modules.get("sniffio")
    if sniffio is not None:
        sniffio.current_async_library_cvar.set("asyncio")


def _seconds_left() -> float | None:
    """Return the seconds until the inherited deadline, if any. Each event loop has its own clock."""
    deadline = inherited_deadline.get()
    if deadline is None:
        return None
    for clock in (anyio.current_time, lambda: anyio.from_thread.run_sync(anyio.current_time)):
        with suppress(RuntimeError):  # not in a task, or not in an anyio worker thread
            return deadline - clock()
    return deadline - time.monotonic()  # a worker thread of asyncio, which uses this clock
