"""Runs several coroutines concurrently, and raises the first error directly instead of in an exception group."""

from __future__ import annotations

import operator
import sys
from collections import deque
from typing import TYPE_CHECKING, Any, TypeVar

import anyio

from orbit_net._base.aio.user_errors import escaping
from orbit_net.errors import OrbitError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence

    from anyio.abc import TaskGroup

Item = TypeVar("Item")


async def gather(task: Callable[..., Coroutine[Any, Any, Any]], rows: Iterable[tuple[Any, ...]]) -> None:
    """Run ``task(*row)`` concurrently for all rows, the first in this task, and wait for all of them.

    The first exception cancels the others and is raised unwrapped. That includes KeyboardInterrupt, which asyncio would
    otherwise deliver to the event loop instead of the caller.
    """
    escaped: list[BaseException] = []
    (first, *others) = rows
    if not others:  # a task group costs about as much as a typical task
        await task(*first)
        return

    async def run(*row: Any) -> None:
        try:
            await task(*row)
        except BaseException as error:
            if isinstance(escaping(error), anyio.get_cancelled_exc_class()):
                raise
            escaped.append(error)
            group.cancel_scope.cancel()

    async with anyio.create_task_group() as group:
        for row in others:
            group.start_soon(run, *row)
        await run(*first)
    if escaped:
        try:
            raise escaped[0]
        finally:
            del escaped[:]


async def for_all(task: Callable[[Item], Awaitable[None]], items: Sequence[Item], limit: int = sys.maxsize) -> None:
    """Like :func:`gather`, for ``task(item)``, with at most ``limit`` running at a time.

    Items whose task never waits are handled one after another. Tasks for the rest start only when one does wait.
    """
    left = deque(items)

    async def work() -> None:
        while left:
            await task(left.popleft())

    async def add_workers() -> None:  # first runs when the calling task waits, or has finished
        if left:
            await gather(work, [()] * min(len(left), limit - 1))

    await (work() if len(left) < 2 or limit < 2 else gather(operator.call, [(work,), (add_workers,)]))


async def run_then_cancel(action: Callable[[], Awaitable[None]], tasks: TaskGroup, failures: list[OrbitError]) -> None:
    """Run one of a stream's ``tasks``, then cancel the rest. They fail together: ``failures[0]`` is the cause."""
    try:
        await action()
    except OrbitError as error:
        failures.append(error)
    tasks.cancel_scope.cancel()
