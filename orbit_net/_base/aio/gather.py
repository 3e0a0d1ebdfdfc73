"""Runs several coroutines concurrently, and raises the first error directly instead of in an exception group."""

from __future__ import annotations

import sys
from contextvars import copy_context
from typing import TYPE_CHECKING, Any

import anyio

from orbit_net._base.aio.steps import in_steps
from orbit_net._base.aio.user_errors import escaping
from orbit_net.errors import OrbitError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sized

    from anyio.abc import TaskGroup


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
    async with anyio.create_task_group() as group:
        for row in others:
            group.start_soon(_run, group, escaped, task, row, name="orbit_net.gather")
        await _run(group, escaped, task, first)
    if escaped:
        _raise_first(escaped)


async def drain(work: Callable[[], Coroutine[Any, Any, None]], queue: Sized, limit: int = sys.maxsize) -> None:
    """Run ``work()``, which takes items from ``queue`` until it is empty, in at most ``limit`` tasks.

    The calling task handles the items one after another. Tasks for the rest start only when an item makes it wait, so
    a slow item does not delay the others. Exceptions are raised as by :func:`gather`.
    """
    if len(queue) < 2 or limit < 2:
        await work()
        return
    escaped: list[BaseException] = []
    context = copy_context()  # the other tasks must not inherit what the waiting item has set
    is_alone = True

    async def add_workers() -> None:
        if queue:
            await gather(work, [()] * min(len(queue), limit - 1))

    def after_step() -> None:
        nonlocal is_alone
        if queue and is_alone:
            is_alone = False
            context.run(group.start_soon, _run, group, escaped, add_workers, ())

    async with anyio.create_task_group() as group:
        await in_steps(_run(group, escaped, work, ()), _do_nothing, after_step)
    if escaped:
        _raise_first(escaped)


async def _run(
    group: TaskGroup, escaped: list[BaseException], task: Callable[..., Awaitable[Any]], row: tuple[Any, ...]
) -> None:
    """Await ``task(*row)``. If it fails, add its exception to ``escaped`` and cancel the group."""
    try:
        await task(*row)
    except BaseException as error:
        if isinstance(escaping(error), anyio.get_cancelled_exc_class()):
            raise
        escaped.append(error)
        group.cancel_scope.cancel()


def _raise_first(escaped: list[BaseException]) -> None:
    try:
        raise escaped[0]
    finally:
        del escaped[:]  # avoids a reference cycle through the traceback


def _do_nothing() -> None:
    pass


async def run_then_cancel(action: Callable[[], Awaitable[None]], tasks: TaskGroup, failures: list[OrbitError]) -> None:
    """Run one of a stream's ``tasks``, then cancel the rest. They fail together: ``failures[0]`` is the cause."""
    try:
        await action()
    except OrbitError as error:
        failures.append(error)
    tasks.cancel_scope.cancel()
