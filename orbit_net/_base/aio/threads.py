"""Runs the blocking steps of a call, such as a name lookup, also while the interpreter exits."""

from __future__ import annotations

from typing import TYPE_CHECKING, TypeVar

import anyio.to_thread

if TYPE_CHECKING:
    from collections.abc import Callable

Result = TypeVar("Result")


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
