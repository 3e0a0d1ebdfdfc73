"""The background jobs of ``Server.serve`` and ``OrbitNode.run``, which live as long as the server does."""

from __future__ import annotations

import logging
from collections.abc import Iterable
from functools import partial
from inspect import isawaitable, iscoroutinefunction, isroutine, unwrap
from typing import TYPE_CHECKING, Any, Final

import anyio
from anyio.lowlevel import checkpoint

from orbit_net._base.aio.backend import current_backend
from orbit_net._base.aio.gather import gather
from orbit_net._base.aio.steps import in_steps
from orbit_net._base.validation import invalid_argument
from orbit_net._rpc.cancellation import Cancellation

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit_net._rpc.cancellation import Running
    from orbit_net._rpc.server.settings import ServerSettings

_log: Final = logging.getLogger("orbit_net.server")


def jobs_of(background: Any) -> list[Job]:
    """Return a job for each function. Raises :class:`ConfigurationError` for anything but a list of functions."""
    if not isinstance(background, Iterable) or not all(map(callable, functions := list(background))):
        raise invalid_argument("background", background, "a list of async functions, such as [job] and not [job()]")
    return list(map(Job, functions))


class Job:
    """One background job, which is cancelled by the same rule as a handler."""

    def __init__(self, function: Callable[[], object]) -> None:
        self._function = function
        # Not the repr of a partial: its arguments may be secrets.
        inner = getattr(function, "func", function)
        self.name: str = getattr(inner, "__qualname__", type(function).__name__)
        is_async = iscoroutinefunction(inner) or iscoroutinefunction(unwrap(inner)) or self.name.endswith("<lambda>")
        if isroutine(inner) and not is_async:  # an endless one would hold the event loop
            raise invalid_argument("a background job", self.name, "an async function")
        self.ended = anyio.Event()
        self._outer, self._inner = anyio.CancelScope(), anyio.CancelScope()
        self._running: Running | None = None
        self._cancellation: Cancellation | None = None

    async def _call(self, ready: Callable[[], Awaitable[None]]) -> None:
        await ready()
        if not isawaitable(work := self._function()):
            raise invalid_argument("a background job", self.name, "an async function")
        await work

    async def run(self, ready: Callable[[], Awaitable[None]]) -> None:
        """After ``ready()``, run the function until it ends or :meth:`cancel` has ended it."""
        try:
            with self._outer, self._inner:
                steps, task = in_steps(self._call(ready), int, int), current_backend().asyncio_task
                self._running = None if task is None else (task(), steps)
                await steps
        except anyio.get_cancelled_exc_class():
            if self._cancellation is None:
                raise
        finally:
            self._running = None
            self.ended.set()
            if self._cancellation is not None:
                self._cancellation.end()

    def cancel(self, settings: ServerSettings) -> None:
        """Cancel the job. Does not block. A second call also cancels its cleanup."""
        if self._running is None or self._cancellation is not None or settings.cancellation == "anyio":
            self._outer.cancel()
        else:
            self._cancellation = Cancellation(
                self._running,
                self._outer,
                self._inner,
                settings.cleanup_timeout,
                lambda: _log.warning("the background job %s has exceeded cleanup_timeout: cancelling it", self.name),
            )


async def serve_beside(
    serve: Callable[[], Awaitable[None]],
    jobs: list[Job],
    settings: ServerSettings,
    drain: Callable[[], Awaitable[None]],
    ready: Callable[[], Awaitable[None]] = checkpoint,
) -> None:
    """Await ``serve()`` in this task, then cancel the jobs. A job's error is raised after ``drain()``."""
    errors: list[Exception] = []

    async def main() -> None:
        await serve()
        for job in jobs:
            job.cancel(settings)

    async def supervise(job: Job) -> None:
        try:
            await job.run(ready)
        except Exception as error:  # noqa: BLE001 - the first is raised below, and the others are logged
            _log.error("the background job %s failed: shutting down", job.name, exc_info=bool(errors))
            errors.append(error)
            await drain()

    await gather(lambda task: task(), [(main,), *((partial(supervise, job),) for job in jobs)])
    if errors:
        raise errors[0]
