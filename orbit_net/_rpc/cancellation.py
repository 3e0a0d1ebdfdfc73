"""Cancels a handler or a request iterator as asyncio programs expect: once, so that its cleanup can await.

A cancelled anyio scope cancels every later await too, and ``Task.cancel()`` ignores the shielded scopes that protect a
handler's critical sections. So a handler runs in two scopes. The outer one is cancelled, and the inner one shields the
handler from it, except for a moment whenever the handler has suspended. The first such moment outside a shield of the
handler's own delivers the cancellation, and is the last.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, TypeAlias

from orbit_net._base.aio.backend import asyncio_module
from orbit_net._base.aio.user_errors import cancelled_once

if TYPE_CHECKING:
    from collections.abc import Callable

    from anyio import CancelScope

    from orbit_net._rpc.deadline import Steps

Running: TypeAlias = "tuple[Any, Steps]"
"""The asyncio task that runs a handler, and the handler's coroutine."""


class Cancellation:
    """The cancellation of one handler, which starts when this is created. It then stands in for the coroutine.

    After ``seconds`` the ``inner`` scope is cancelled, and with it every await. ``expired()`` is called then.
    """

    __slots__ = ("_delivered", "_due", "_inner", "_loop", "_outer", "_task", "_timer", "_work")

    def __init__(
        self, running: Running, outer: CancelScope, inner: CancelScope, seconds: float, expired: Callable[[], object]
    ) -> None:
        self._task, steps = running
        self._work, steps.work = steps.work, self
        self._outer, self._inner = outer, inner
        cancelled_once.update((outer, id(self._task)))  # the tasks of its groups are cancelled too
        self._loop = self._task.get_loop()
        self._delivered = self._due = False
        self._timer = self._loop.call_later(seconds, self._expire, expired)
        inner.shield = True
        outer.cancel()
        self._deliver()
        if self._task is asyncio_module().current_task(self._loop):  # it has ended its own call, and suspends later
            self._loop.call_soon(self._deliver)

    def _deliver(self) -> None:
        if not self._delivered:
            requests = self._task.cancelling()
            self._inner.shield = False
            self._inner.shield = True
            if self._task.cancelling() > requests:
                self._delivered = self._due = True

    def send(self, value: Any) -> Any:
        """Resume the handler for one step."""
        self._due = False
        return self._suspended(self._work.send(value))

    def throw(self, *error: Any) -> Any:
        """Raise an exception inside the handler, and run it for one step."""
        cancelled = asyncio_module().CancelledError
        if self._due and type(error[0]) is cancelled:
            # A task group of anyio would take anyio's own exception for that of its scope, and suppress it.
            error = (cancelled(),)
        self._due = False
        try:
            return self._suspended(self._work.throw(*error))
        finally:
            del error  # avoid a reference cycle with this frame

    def _suspended(self, awaited: Any) -> Any:
        if not self._delivered:
            self._loop.call_soon(self._deliver)
        return awaited

    def _expire(self, expired: Callable[[], object]) -> None:
        expired()
        self._delivered = True
        self._inner.cancel()

    def end(self) -> None:
        """Stop, because the handler has ended."""
        self._delivered = True
        self._timer.cancel()
        cancelled_once.difference_update((self._outer, id(self._task)))

    def __getattr__(self, name: str) -> Any:
        """Return the coroutine's ``cr_frame``, ``cr_await`` and the like, which debuggers follow."""
        return getattr(self._work, name)
