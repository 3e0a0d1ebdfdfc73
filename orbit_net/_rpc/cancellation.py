"""Cancels a handler or a request iterator as asyncio programs expect: once, so that its cleanup can await.

A cancelled anyio scope cancels every later await too, and ``Task.cancel()`` ignores the shielded scopes that protect a
handler's critical sections. So a handler runs in two scopes. The outer one is cancelled, which anyio's checkpoints,
locks and threads can see. Once that has reached the handler, the inner one becomes a shield.
"""

from __future__ import annotations

from contextlib import suppress
from math import inf
from typing import TYPE_CHECKING, Any, Final, TypeAlias

import anyio

from orbit_net._base.aio.backend import asyncio_module
from orbit_net._base.aio.user_errors import cancelled_once

if TYPE_CHECKING:
    from collections.abc import Callable

    from anyio import CancelScope

    from orbit_net._rpc.deadline import Steps

_REPEAT: Final = 0.1

Running: TypeAlias = "tuple[Any, Steps]"
"""The asyncio task that runs a handler, and the handler's coroutine."""


class Cancellation:
    """The cancellation of one handler, which starts when this is created. It then stands in for the coroutine.

    After ``seconds`` the ``inner`` scope is cancelled, and with it every await. ``expired()`` is called then.
    """

    __slots__ = ("_delivered", "_first", "_inner", "_native", "_outer", "_task", "_timer", "_work")

    def __init__(
        self, running: Running, outer: CancelScope, inner: CancelScope, seconds: float, expired: Callable[[], object]
    ) -> None:
        self._task, steps = running
        self._work, steps.work = steps.work, self
        self._outer, self._inner = outer, inner
        cancelled_once.update((outer, id(self._task)))  # the tasks of its groups are cancelled too
        self._timer = self._task.get_loop().call_later(seconds, self._expire, expired)
        self._first = True  # the handler has not run since
        self._native = False  # Task.cancel() was called here, and not by anyio
        requests = self._task.cancelling()
        outer.cancel()
        # Shield now, and not when the handler resumes: anyio would meanwhile cancel a task that it awaits again.
        self._delivered = inner.shield = self._task.cancelling() > requests
        if not self._delivered:
            self._task.get_loop().call_later(_REPEAT, self._repeat)

    def _repeat(self) -> None:
        """Have anyio cancel the tasks that ``from_thread.run`` has started since, which would spin on a free lock."""
        if not self._delivered:
            self._inner.shield = True
            self._inner.shield = False
            self._task.get_loop().call_later(_REPEAT, self._repeat)

    def send(self, value: Any) -> Any:
        """Resume the handler for one step."""
        return self._suspended(self._work.send(value))

    def throw(self, *error: Any) -> Any:
        """Raise an exception inside the handler, and run it for one step."""
        cancelled = asyncio_module().CancelledError
        if error[0] is cancelled and len(error) > 1 and type(error[1]) is cancelled:  # PyPy passes three arguments
            error = (error[1],)
        if type(error[0]) is cancelled:
            # from_thread.check_cancelled() names the scope. If it did not, the next await would be cancelled too.
            if (self._first and self._delivered) or f"{id(self._outer):x}" in str(error[0]):
                self._delivered = self._inner.shield = True
                error = (cancelled(),)  # a task group of anyio would suppress anyio's own exception
            elif self._first:
                # A scope of the handler was cancelled just before. It catches its exception only behind a shield.
                self._inner.shield = True
        try:
            return self._suspended(self._work.throw(*error))
        finally:
            del error  # avoid a reference cycle with this frame

    def _suspended(self, awaited: Any) -> Any:
        """Deliver the cancellation, unless the handler waits in a shielded or cancelled scope of its own."""
        self._first = False
        if not self._delivered:
            self._inner.shield = False
            if anyio.current_effective_deadline() == -inf:
                self._inner.shield = True
                self._delivered = self._native = self._inner.shield = anyio.current_effective_deadline() != -inf
                if self._native:
                    self._task.cancel()
        return awaited

    def _expire(self, expired: Callable[[], object]) -> None:
        expired()
        self._delivered, self._first = True, False
        self._inner.cancel()

    def end(self) -> None:
        """Stop, because the handler has ended and exited ``inner``."""
        self._delivered = True
        self._timer.cancel()
        cancelled_once.difference_update((self._outer, id(self._task)))
        if self._native:
            self._task.uncancel()
        with suppress(RuntimeError):  # the event loop has closed
            self._inner.cancel()  # for the threads that the handler has abandoned

    def __getattr__(self, name: str) -> Any:
        """Return the coroutine's ``cr_frame``, ``cr_await`` and the like, which debuggers follow."""
        return getattr(self._work, name)
