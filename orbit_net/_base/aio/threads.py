"""Runs blocking steps in threads. Those of a call, such as a name lookup, also run while the interpreter exits."""

from __future__ import annotations

from contextlib import suppress
from contextvars import copy_context
from threading import Lock, Thread
from typing import TYPE_CHECKING, Final, TypeVar

import anyio.to_thread
from anyio.lowlevel import RunVar

from orbit_net._base.aio.backend import loop_caller, running_loop

if TYPE_CHECKING:
    from collections.abc import Callable
    from concurrent.futures import Executor
    from contextlib import AbstractContextManager

Result = TypeVar("Result")

_MAX_THREADS: Final = 64
"""Threads of :func:`run_apart` that the tasks of one event loop wait for."""
_FINISH_TIMEOUT: Final = 10.0
"""Seconds that :func:`run_to_completion` delays asyncio's cancellation: enough for a slow disk, but not a hung one."""
_slots: Final[RunVar[anyio.Semaphore]] = RunVar("slots")
has_own_executor: Final[RunVar[bool]] = RunVar("has_own_executor", False)
"""Whether the running event loop and its default executor are those of the blocking API."""
green_loops: Final[dict[object, Callable[[], AbstractContextManager[None]]]] = {}
"""The blocking API's event loops that run in a greenlet, each with a block that hides it from the other greenlets."""


def submit_from_loop(executor: Executor, function: Callable[..., object], *args: object) -> None:
    """Submit a job. Under gevent or eventlet, a new worker runs it before ``submit`` returns, on the same thread."""
    hidden = green_loops.get(running_loop()) if green_loops else None
    if hidden is None:
        executor.submit(function, *args)
    else:
        with hidden():
            executor.submit(function, *args)


def run_lookup(function: Callable[[], Result]) -> Result:
    """Call ``function()``. As the job of that executor, this marks a name lookup."""
    return function()


async def run_apart(function: Callable[[], Result]) -> Result:
    """Like :func:`run_blocking`, but never behind the application's jobs. A hung function does not delay the exit."""
    done, call_soon = anyio.Event(), loop_caller()
    results: list[Result] = []
    errors: list[BaseException] = []

    def run() -> None:
        try:
            results.append(function())
        except BaseException as error:  # noqa: BLE001 - raised in the task
            errors.append(error)
        with suppress(RuntimeError):  # the event loop has closed
            call_soon(done.set)

    if _slots.get(None) is None:
        _slots.set(anyio.Semaphore(_MAX_THREADS))
    async with _slots.get():
        try:
            Thread(target=copy_context().run, args=(run,), name="orbit_net.connect", daemon=True).start()
        except RuntimeError:  # Python 3.12 starts no thread in an atexit hook
            run()
        await done.wait()
    if errors:
        raise errors.pop()
    return results[0]


async def run_to_completion(function: Callable[..., Result], *args: object) -> Result:
    """Call a function that writes files in a worker thread. Cancellation waits for it, or keeps it from starting.

    anyio waits only if a cancel scope is the cause. After ``asyncio.timeout()`` or Ctrl-C it abandons the thread, which
    would then create and lock files after their owner has closed.
    """
    running = Lock()

    def run() -> Result:
        if not running.acquire(blocking=False):
            raise RuntimeError("the caller was cancelled before its thread started")
        try:
            return function(*args)
        finally:
            running.release()

    try:
        return await anyio.to_thread.run_sync(run)
    except anyio.get_cancelled_exc_class():
        if not running.acquire(blocking=False):
            with anyio.CancelScope(shield=True):
                await run_apart(lambda: running.acquire(timeout=_FINISH_TIMEOUT))
        raise


async def run_blocking(function: Callable[[], Result]) -> Result:
    """Call ``function()`` in a worker thread, which cancellation abandons, or in this one if none can be started."""
    started = False

    def run() -> Result:
        nonlocal started
        started = True
        return function()

    try:
        return await anyio.to_thread.run_sync(run, abandon_on_cancel=True)
    except RuntimeError:  # Python 3.12 starts no thread in an atexit hook
        if started:
            raise
    return function()
