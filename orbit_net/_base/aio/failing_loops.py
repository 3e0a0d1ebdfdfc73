"""Checkpoints for loops of operations that fail without waiting.

A call with an expired deadline, an open circuit breaker or a closed channel fails without suspending. A task that
retries it would block the event loop for ever, and never receive its cancellation.

A checkpoint at the start of each operation would cost successful calls time. One at each failure would let a
cancellation replace the status of a call that ran, or an error that cleanup code handles. So failures are counted for
each task, and the counts are cleared whenever the event loop runs. Only a task that keeps failing without suspending
reaches the limit. Each of its further failures is a checkpoint, until it suspends for another reason.

Public operations use :func:`checkpoint_failures`. Those that return their failure, and hot paths, for which a wrapper
is too slow, await :func:`failure_checkpoint` themselves. Operations that close something use neither. They may suspend
without delivering a cancellation, so they run in :func:`keeping_failures`.
"""

from __future__ import annotations

from contextlib import contextmanager
from functools import wraps
from typing import TYPE_CHECKING, Any, Final, TypeVar, cast

import anyio.lowlevel

from orbit_net._base.aio.backend import current_backend

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator

Operation = TypeVar("Operation", bound="Callable[..., Awaitable[Any]]")

_LIMIT: Final = 16
"""Failures that make a loop. Nested operations each count the same failure, so this allows cleanup code a few calls."""


def _add(failures: int) -> int:
    """Add to the current task's count of failures, and return the sum."""
    try:
        loop = current_backend()
        task = id(loop.current_task())
        if not failures:
            return loop.failures.get(task, 0)
        if not loop.failures:
            loop.call_next(loop.failures.clear)
    except RuntimeError:  # no event loop is running, or it is shutting down
        return 0
    count = loop.failures[task] = loop.failures.get(task, 0) + failures
    return count


def count_failure() -> bool:
    """Count a failure of the current task, and return whether the task is in a loop of failures."""
    return _add(1) >= _LIMIT


@contextmanager
def keeping_failures() -> Iterator[None]:
    """Keep the current task's count across a wait that delivers no cancellation, and so cannot end a loop."""
    before = _add(0)
    try:
        yield
    finally:
        if before:
            _add(before - _add(0))


async def failure_checkpoint() -> None:
    """Count a failure. In a loop of failures, let other tasks run and deliver a pending cancellation."""
    if count_failure():
        await anyio.lowlevel.checkpoint()
        _add(_LIMIT)  # the counts were cleared meanwhile


def checkpoint_failures(operation: Operation) -> Operation:
    """Decorate a coroutine function, so that it awaits :func:`failure_checkpoint` before it raises an error."""

    @wraps(operation)
    async def run(*args: Any, **kwargs: Any) -> Any:
        try:
            return await operation(*args, **kwargs)
        except Exception:
            await failure_checkpoint()
            raise

    return cast("Operation", run)
