"""Background tasks and waiting, for calls that run on asyncio or trio without a parent task."""

from __future__ import annotations

import logging
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import anyio

from orbit_net._base.aio.backend import asyncio_module, running_loop, spawner, task_name

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Iterable

_log = logging.getLogger("orbit_net.grpcio")


def cancelled_error() -> BaseException:
    """Return the exception of a locally cancelled call. It is asyncio's on trio too, whose own cannot be raised."""
    error: BaseException = asyncio_module().CancelledError()
    return error


def invalid_state(text: str) -> Exception:
    error: Exception = asyncio_module().InvalidStateError(text)
    return error


def run_callbacks(callbacks: Iterable[Callable[[], object]]) -> None:
    for callback in callbacks:
        try:
            callback()
        except (Exception, asyncio_module().CancelledError):  # noqa: BLE001 - application code
            _log.exception("a done callback of a call failed")


class Background:
    """Runs ``work()`` in a task. Without a running event loop, that is left to a later :meth:`start`."""

    _task: Any = None
    _scope: anyio.CancelScope | None = None

    def __init__(self, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        self._work: Callable[[], Coroutine[Any, Any, None]] | None = work
        self.start()

    def start(self) -> None:
        work = self._work
        if work is None:
            return
        try:
            loop = running_loop()
        except RuntimeError:
            return
        self._work = None
        if hasattr(loop, "create_task"):
            self._task = spawner(loop)(work)
        else:
            self._scope = anyio.CancelScope()
            with suppress(RuntimeError):  # trio's main task has ended, so nothing waits for this one
                self._task = spawner(loop)(_run_in, self._scope, work, name=task_name(work))

    def cancel(self) -> None:
        """Cancel the task. On asyncio this is a native cancellation, as the application's code in it expects."""
        self._work = None
        if self._scope is not None:
            self._scope.cancel()
        elif self._task is not None:
            self._task.cancel()


async def _run_in(scope: anyio.CancelScope, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
    with scope:
        await work()
