"""Combines concurrent directory requests into one etcd transaction."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Generic, TypeVar

import anyio
from anyio.lowlevel import checkpoint

from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._rpc.call_variables import outside_call
from orbit_net.errors import OrbitTimeout

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping, Sequence

    from orbit_net._base.aio.tasks import TaskOwner

Request = TypeVar("Request")
Result = TypeVar("Result")

_MAX_REQUESTS: Final = 64
"""At two comparisons each, they fit etcd's default limit of 128."""
_MAX_BYTES: Final = 65_536
"""Maximum size of the keys in a batch of several requests."""
_MAX_DELAY: Final = 0.25
"""Seconds that a batch waits for the previous one, which may be stuck at a dead endpoint."""


class _Batch(Generic[Request, Result]):
    def __init__(self) -> None:
        self.requests: list[Request] = []
        """One for each caller that still waits."""
        self.size = 0
        self.results: Mapping[Request, Result] = {}
        self.timeout: OrbitTimeout | None = None
        self.scope = anyio.CancelScope()
        self.done = anyio.Event()


class Batcher(Generic[Request, Result]):
    """Sends idempotent requests in batches, each in one of ``tasks``. Equal requests of a batch share their result.

    A batch is what arrives while the previous one runs, so no caller gets a result that was read before its request.
    If etcd rejects a batch, or ``send`` leaves a request out of its results, the caller sends that request alone and
    gets its own error. ``send`` must not leave out a single request.
    """

    def __init__(
        self, tasks: TaskOwner, send: Callable[[Sequence[Request]], Awaitable[Mapping[Request, Result]]]
    ) -> None:
        self._tasks = tasks
        self._send = send
        self._open: _Batch[Request, Result] | None = None
        self._previous: anyio.Event | None = None

    async def submit(self, request: Request, size: int) -> Result:
        """Return the result of a request whose keys have ``size`` bytes. Raises the errors of ``send``."""
        self._tasks.check_home()
        if self._tasks.running:
            batch = self._join(request, size)
            try:
                await batch.done.wait()
            finally:
                if not batch.done.is_set():
                    batch.requests.remove(request)
                    if not batch.requests:
                        batch.scope.cancel()
            if request in batch.results:
                return batch.results[request]
            if batch.timeout is not None:  # etcd is unreachable, and another attempt would double the wait
                raise OrbitTimeout(str(batch.timeout)) from batch.timeout.__cause__
        return (await self._send([request]))[request]

    def _join(self, request: Request, size: int) -> _Batch[Request, Result]:
        batch = self._open
        if batch is None or not 0 < len(batch.requests) < _MAX_REQUESTS or batch.size + size > _MAX_BYTES:
            batch = self._open = _Batch()
            with outside_call():  # this caller's deadline and identity are not those of the others
                self._tasks.start_soon(self._run, batch, self._previous)
        batch.requests.append(request)
        batch.size += size
        return batch

    async def _run(self, batch: _Batch[Request, Result], previous: anyio.Event | None) -> None:
        try:
            with batch.scope:
                await checkpoint()  # more requests can join
                if previous is not None and not previous.is_set():
                    with anyio.move_on_after(_MAX_DELAY):
                        await previous.wait()
                self._close(batch)
                if batch.requests:
                    self._previous = batch.done
                    batch.results = await self._send(list(dict.fromkeys(batch.requests)))
        except OrbitTimeout as error:
            batch.timeout = error.with_traceback(None)
        except BaseException as error:  # noqa: BLE001 - a user's interceptor may raise anything
            reraise_fatal(error)
        finally:
            self._close(batch)
            batch.done.set()

    def _close(self, batch: _Batch[Request, Result]) -> None:
        if self._open is batch:
            self._open = None
