"""Background tasks of an HTTP/2 connection that exit while it is idle and restart on demand."""

from __future__ import annotations

from contextvars import copy_context
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

    from orbit_net._base.aio.tasks import Tasks


class RecurringTasks:
    """Starts tasks in the context in which this was created, not in that of the call that wakes the connection."""

    __slots__ = ("_context", "_tasks")

    def __init__(self, tasks: Tasks) -> None:
        self._tasks = tasks
        self._context = copy_context()

    def begin(self, task: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Start or restart a task. Does not block."""
        self._context.copy().run(self._tasks.start_soon, task)
