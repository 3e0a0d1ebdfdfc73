"""Tasks that run handlers, kept for the next call.

Starting a task costs about as much as the rest of a small call, so a task that has finished a handler waits for
another. Each handler still runs in a context of its own (a context variable that it sets is not seen by the next one),
and in a cancel scope of which it is the only user: a worker whose scope was cancelled retires.
"""

from __future__ import annotations

import logging
from contextvars import copy_context
from typing import TYPE_CHECKING, Final, Protocol

import anyio

from orbit_net._base.aio.backend import wakeups
from orbit_net._base.aio.user_errors import is_cancelled, let_through
from orbit_net._rpc.deadline import in_steps

if TYPE_CHECKING:
    from anyio import CancelScope

    from orbit_net._base.aio.backend import Wakeup
    from orbit_net._base.aio.tasks import Tasks
    from orbit_net._rpc.transport.writer import Writer


_log = logging.getLogger("orbit_net.server")

_MAX_IDLE: Final = 128
"""Tasks kept waiting; each holds a few KiB."""


class Job(Protocol):
    """Something to run in a task. ``scope`` is set while it runs; ``cancelled`` tells that it need not begin.

    What it sends is held back by ``writer`` until it waits or ends.
    """

    scope: CancelScope | None
    cancelled: bool

    @property
    def writer(self) -> Writer:
        """What writes its answers."""

    async def run(self) -> None:
        """Do it; only what :mod:`orbit_net._base.aio.user_errors` lets through may escape, and a cancellation."""

    def close(self) -> None:
        """It is over, or was never begun."""


class _Seat:
    __slots__ = ("job", "wake")

    def __init__(self, wake: Wakeup) -> None:
        self.job: Job | None = None
        self.wake = wake


class Workers:
    """Runs jobs in the tasks of ``tasks``; the job handed in last gets the worker that rested last."""

    __slots__ = ("_context", "_idle", "_new_wakeup", "_tasks", "busy")

    def __init__(self, tasks: Tasks) -> None:
        self._tasks = tasks
        self._idle: list[_Seat] = []
        self._context = copy_context()
        self._new_wakeup = wakeups()
        self.busy = 0

    def submit(self, job: Job) -> None:
        """Run ``job`` soon. Does not block."""
        self.busy += 1
        if self._idle:
            seat = self._idle.pop()
            seat.job = job
            seat.wake.set()
        else:
            self._tasks.start_soon(self._work, job)

    async def _work(self, job: Job) -> None:
        try:
            await self._work_until_cancelled(job)
        except anyio.get_cancelled_exc_class():
            if is_cancelled():
                raise
            # It is not ours, so it ends this worker and not the server.
        except BaseException as error:  # noqa: BLE001 - a job answers for its user's code; this is a defect of ours
            let_through(error)
            _log.exception("internal error in a worker")

    async def _work_until_cancelled(self, job: Job | None) -> None:
        with anyio.CancelScope() as scope:
            while job is not None:
                await self._run(job, scope)
                # A scope that was cancelled for one call stays cancelled, and would end the next.
                if scope.cancel_called or len(self._idle) >= _MAX_IDLE:
                    return
                seat = _Seat(self._new_wakeup())
                self._idle.append(seat)
                job = await self._rest(seat)

    async def _rest(self, seat: _Seat) -> Job | None:
        try:
            await seat.wake.wait()
        except BaseException:  # cancelled, with everything else
            # A job may have been handed in at the moment of the cancellation: its client is to be told.
            if seat.job is None:
                self._idle.remove(seat)
            else:
                self.busy -= 1
                seat.job.close()
            raise
        return seat.job

    async def _run(self, job: Job, scope: CancelScope) -> None:
        try:
            # Its client may have reset it between the frame and this turn; a
            # handler that never began has nothing to undo.
            if not job.cancelled:
                job.scope = scope
                # Headers, a reply and trailers leave together, when the handler waits or ends.
                await in_steps(job.run(), job.writer.cork, job.writer.uncork, self._context.copy().run)
        finally:
            job.scope = None
            self.busy -= 1
            job.close()

    def __repr__(self) -> str:
        return f"<Workers {self.busy} busy, {len(self._idle)} idle>"
