"""Dedicated threads for frequent blocking jobs that may be abandoned, such as the requests of a database.

A job costs one queue entry and one callback, as in :mod:`.writer_thread`. It cannot use ``anyio.from_thread`` without
a token.
"""

from __future__ import annotations

from contextlib import suppress
from contextvars import copy_context
from threading import Thread
from time import monotonic
from typing import TYPE_CHECKING, Generic, TypeVar

from orbit_net._base.aio.backend import current_backend, loop_caller
from orbit_net._base.aio.green import new_queue

if TYPE_CHECKING:
    from collections.abc import Callable
    from queue import SimpleQueue

    from orbit_net._base.aio.backend import Wakeup

Result = TypeVar("Result")


class Job(Generic[Result]):
    """One call of a function, in the context of the task that has submitted it. Only that task waits for it."""

    __slots__ = ("_context", "_error", "_function", "_results", "_wakeup", "is_abandoned", "is_done")

    def __init__(self, function: Callable[[], Result]) -> None:
        self.is_done = False
        self.is_abandoned = False
        """Set this to keep the job from starting. One that has started runs on."""
        self._function = function
        self._context = copy_context()
        self._results: list[Result] = []
        self._error: BaseException | None = None
        self._wakeup: Wakeup | None = None

    def run(self) -> None:
        """Call the function, in a thread."""
        if self.is_abandoned:
            return
        try:
            self._results.append(self._context.run(self._function))
        except BaseException as error:  # noqa: BLE001 - raised by result()
            self._error = error

    def finish(self) -> None:
        """Wake the waiting task, on the event loop."""
        self.is_done = True
        if self._wakeup is not None:
            self._wakeup.set()

    async def wait(self) -> None:
        """Wait until the job has ended. After a cancellation, this may be called again."""
        if not self.is_done:
            self._wakeup = current_backend().new_wakeup()
            await self._wakeup.wait()

    def result(self) -> Result:
        """Return the result of a job that has ended, or raise its exception."""
        error, self._error = self._error, None
        if error is None:
            return self._results[0]
        try:
            raise error
        finally:
            del error  # avoids a reference cycle with this frame


class ThreadPool:
    """Up to ``size`` threads, which start when they are needed. Use it on one event loop."""

    def __init__(self, name: str, size: int) -> None:
        self._name = name
        self._size = size
        self._jobs: SimpleQueue[Job[object] | None] = new_queue()
        self._threads: list[Thread] = []
        self._unfinished = 0
        self.is_closed = False

    def submit(self, function: Callable[[], Result]) -> Job[Result]:
        """Queue a call. Raises :class:`RuntimeError` if the pool is closed, or if no thread can start."""
        if self.is_closed:
            raise RuntimeError(f"the threads of {self._name} have been stopped")
        if len(self._threads) <= self._unfinished and len(self._threads) < self._size:
            # A daemon thread, so that a hung job does not keep the program from exiting.
            thread = Thread(target=self._work, args=(loop_caller(),), name=self._name, daemon=True)
            thread.start()
            self._threads.append(thread)
        job = Job(function)
        self._unfinished += 1
        self._jobs.put(job)  # type: ignore[arg-type]
        return job

    async def run(self, function: Callable[[], Result]) -> Result:
        """Call a function in a thread. Cancellation abandons it, and its thread stays in use until it returns."""
        job = self.submit(function)
        try:
            await job.wait()
        finally:
            job.is_abandoned = True
        return job.result()

    def close(self) -> None:
        """End the threads after the jobs that have been submitted."""
        self.is_closed = True
        for _ in self._threads:
            self._jobs.put(None)

    def join(self, deadline: float) -> None:
        """Block until the threads of a closed pool have ended, or until ``deadline`` in monotonic time."""
        for thread in self._threads:
            thread.join(max(deadline - monotonic(), 0))

    def _work(self, call_in_loop: Callable[..., object]) -> None:
        with suppress(RuntimeError):  # the event loop has closed
            while (job := self._jobs.get()) is not None:
                job.run()
                call_in_loop(self._finish, job)
                del job  # do not keep its arguments alive while idle

    def _finish(self, job: Job[object]) -> None:
        self._unfinished -= 1
        job.finish()
