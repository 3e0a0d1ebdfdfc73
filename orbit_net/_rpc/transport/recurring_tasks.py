"""Tasks of a connection that end while there is nothing to do, and are begun again."""

from __future__ import annotations

from contextvars import copy_context
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

    from orbit_net._base.aio.tasks import Tasks


class RecurringTasks:
    """Begins tasks among ``tasks`` in the context in which this was made, and not in that of whoever needs them."""

    __slots__ = ("_context", "_tasks")

    def __init__(self, tasks: Tasks) -> None:
        self._tasks = tasks
        self._context = copy_context()

    def begin(self, task: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Begin a task, for the first time or again. Does not block."""
        self._context.copy().run(self._tasks.start_soon, task)
