"""Runs the operations of blocking callers in reusable tasks, because starting a task is costly."""

from __future__ import annotations

from contextvars import Context
from typing import TYPE_CHECKING, Any, Final

import anyio

from orbit_net._base.aio.backend import asyncio_module, resume_now, running_loop
from orbit_net._rpc.deadline import in_steps

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._rpc.sync.operation import Operation

_MAX_IDLE: Final = 64


class Workers:
    """The tasks of the running asyncio loop that execute operations. ``on_end(operation)`` follows each one.

    An operation that the loop's shutdown cancels is not reported.
    """

    def __init__(self, on_end: Callable[[Operation[Any]], None]) -> None:
        self._loop = running_loop()
        self._on_end = on_end
        self._idle: list[Any] = []
        self._tasks: set[object] = set()

    def start(self, operation: Operation[Any]) -> None:
        """Run ``operation``; in an idle task, at once until it first waits. Only for a callback of the loop."""
        while self._idle:
            future = self._idle.pop()
            if not future.done():  # else its task was cancelled
                resume_now(future, operation)
                return
        task = self._loop.create_task(self._work(operation), context=Context())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _work(self, operation: Operation[Any]) -> None:
        task = asyncio_module().current_task()
        with anyio.CancelScope() as scope:
            while True:
                await in_steps(self._execute(operation, scope), int, int, operation.context.run)
                del operation  # an idle task must not keep its arguments and result alive
                # A scope or task that was cancelled for one operation stays cancelled, and would end the next.
                if scope.cancel_called or task.cancelling() or len(self._idle) >= _MAX_IDLE:
                    return
                self._idle.append(self._loop.create_future())
                operation = await self._idle[-1]

    async def _execute(self, operation: Operation[Any], scope: anyio.CancelScope) -> None:
        if await operation.run(scope):
            self._on_end(operation)
