"""Starts many short tasks on trio without a cancel scope for each.

A :class:`~orbit_net._base.aio.tasks.TaskOwner` gives each task a cancel scope, which on trio costs about as much as the
task itself. Tasks that are only ever cancelled together can share one: they run in a nursery, which one task of the
owner keeps open. They otherwise behave like the owner's own tasks:

- No exception reaches the nursery, where it would cancel the other tasks. The owner gets it.
- Trio never raises the KeyboardInterrupt of a signal in them, as in its system tasks.
- A scope that a task leaves open is reported. Trio releases such a scope only when the enclosing one exits, so the
  nursery then closes after its running tasks, and later tasks get scopes of their own.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from orbit_net._base.aio.backend import innermost_trio_scope, task_name, trio_module
from orbit_net._base.aio.lifecycle import detach_from_root
from orbit_net._base.aio.tasks import log_open_scope
from orbit_net._base.aio.user_errors import escaping, task_scope

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

    import anyio

    from orbit_net._base.aio.tasks import TaskOwner

SHARE_AFTER: Final = 16
"""Tasks that start before the nursery opens. Fewer do not repay the task that keeps it."""


class ShortTasks:
    """Starts tasks that ``owner`` cancels and awaits when it closes. Only for trio, in the owner's event loop.

    The tasks must not close the owner: it would not recognize them as its own work.
    """

    __slots__ = ("_current_task", "_nesting", "_nursery", "_owner", "_retired", "_scope", "_started")

    def __init__(self, owner: TaskOwner) -> None:
        self._owner = owner
        self._current_task: Callable[[], Any] = trio_module().lowlevel.current_task
        self._started = 0
        self._nursery: Any = None
        self._nesting: object = None
        self._scope: anyio.CancelScope | None = None
        self._retired: Any = None

    def start_soon(self, task: Callable[..., Coroutine[Any, Any, Any]], *args: Any) -> None:
        """Run ``task(*args)`` in a copy of the current context, until it ends or the owner closes. Does not block."""
        if self._nursery is not None:
            self._nursery.start_soon(self._run, task, args, name=task_name(task))
            return
        self._owner.start_soon(task, *args)
        self._started += 1
        if self._started == SHARE_AFTER:
            self._owner.start_soon(self._keep_nursery)

    async def _keep_nursery(self) -> None:
        trio = trio_module()
        trio.lowlevel.enable_ki_protection(ShortTasks._run)  # marks its code; trio is not imported at class creation
        self._scope, self._retired = task_scope.get(), trio.Event()
        async with trio.open_nursery() as nursery:
            self._nesting = innermost_trio_scope(self._current_task())
            if self._nesting is None:  # a scope that is left open would go unnoticed
                return
            self._nursery = nursery
            try:
                await self._retired.wait()
            finally:
                self._nursery = None

    async def _run(self, task: Callable[..., Coroutine[Any, Any, Any]], args: tuple[Any, ...]) -> None:
        detach_from_root()
        task_scope.set(self._scope)
        try:
            await task(*args)
        except BaseException as error:  # noqa: BLE001 - raised from the user's block
            self._on_error(error)
        else:
            if innermost_trio_scope(self._current_task()) is not self._nesting:
                self._retired.set()
                log_open_scope()

    def _on_error(self, error: BaseException) -> None:
        fatal = escaping(error)
        if fatal is not None:
            error = fatal
        if not isinstance(error, trio_module().Cancelled):
            self._owner.interrupt(error)
        elif innermost_trio_scope(self._current_task()) is not self._nesting:
            # The open scope may be what has cancelled the task, whose work would then be lost silently.
            failure = RuntimeError("a task was cancelled inside a cancel scope that it has left open")
            failure.__context__ = error
            self._owner.interrupt(failure)
