"""Doing several things at once, as one thing."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import anyio

from orbit_net._base.aio.user_errors import escaping

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Iterable


async def gather(task: Callable[..., Coroutine[Any, Any, Any]], rows: Iterable[tuple[Any, ...]]) -> None:
    """Run ``task(*row)`` for every row at once, the first in this task, and return when all have ended.

    What one raises cancels the others, and comes out as itself: not in a group, and not past this task to the event
    loop, where asyncio takes a KeyboardInterrupt of a bare task group's.
    """
    escaped: list[BaseException] = []
    (first, *others) = rows
    if not others:  # a task group costs as much as what there is to do in it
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
