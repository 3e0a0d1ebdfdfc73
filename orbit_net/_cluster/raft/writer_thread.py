"""A thread for what blocks often: a pool's costs three times as much for each job."""

from __future__ import annotations

from queue import SimpleQueue
from threading import Thread
from typing import TYPE_CHECKING

import anyio

from orbit_net._base.aio.backend import loop_caller
from orbit_net._base.aio.user_errors import raised_by

if TYPE_CHECKING:
    from collections.abc import Callable

    Job = tuple[Callable[[], None], Callable[[BaseException | None], None]]


class WriterThread:
    """Does one job after the other, from :meth:`run` on.

    :func:`anyio.to_thread.run_sync` looks for a thread each time, and gives the event loop four turns for it. Here a
    job is one entry in a queue there, and one callback here: 80 to 100 µs of CPU less, beside an fsync of 100.
    """

    def __init__(self) -> None:
        self._jobs: SimpleQueue[Job | None] = SimpleQueue()
        self._closed = False

    def call(self, job: Callable[[], None], done: Callable[[BaseException | None], None]) -> None:
        """Call ``job()`` in the thread, and ``done`` with what it has raised in the event loop.

        ``done`` has no task: it may note something and wake somebody, and must not raise.
        """
        self._jobs.put((job, done))

    async def run(self) -> None:
        """Have the thread until cancelled. The job that it does then is waited for; the others are not begun."""
        ended = anyio.Event()
        # A daemon: where the event loop has ended without a word, nobody would tell the thread, and the program could
        # not end. What it writes then is as after a crash.
        Thread(target=self._work, args=(loop_caller(), ended.set), name="orbit_net writer", daemon=True).start()
        try:
            await anyio.sleep_forever()
        finally:
            self._closed = True
            self._jobs.put(None)
            with anyio.CancelScope(shield=True):
                await ended.wait()

    def _work(self, call_in_loop: Callable[..., object], ended: Callable[[], None]) -> None:
        while (entry := self._jobs.get()) is not None and not self._closed:
            job, done = entry
            call_in_loop(done, raised_by(job))
            del entry, job, done  # they may hold a snapshot, and the next job may be far
        call_in_loop(ended)
