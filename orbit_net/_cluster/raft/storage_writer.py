"""What a storage is asked to do, one thing after the other."""

from __future__ import annotations

from collections import deque
from functools import partial
from queue import SimpleQueue
from threading import Thread
from typing import TYPE_CHECKING

import anyio

from orbit_net._base.aio.backend import loop_caller
from orbit_net._base.aio.user_errors import raised_by, reraise_fatal
from orbit_net.errors import StorageError

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._cluster.raft.storage.memory import Storage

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


class StorageWriter:
    """Lets ``storage`` write in order, in a thread where it waits for a disk; then :meth:`run` has to run.

    ``wrote`` is called after each write of the thread: :meth:`finish` has something to do, in the turn of the core.
    After the first error nothing is written: nobody knows what is stored.
    """

    def __init__(self, storage: Storage, *, wrote: Callable[[], None]) -> None:
        self._storage = storage
        self._wrote = wrote
        self._thread = WriterThread()
        self._waiting: deque[Callable[[], None]] = deque()
        self._raised: deque[BaseException | None] = deque()
        self._failed = False
        self.run = self._thread.run
        """Write until cancelled."""

    @property
    def blocking(self) -> bool:
        """Whether :meth:`run` is what writes."""
        return self._storage.blocking

    def submit(self, write: Callable[[], None], written: Callable[[], None]) -> None:
        """Call ``write``, and ``written`` when it has returned: at once, unless the storage waits for a disk.

        Raises :class:`StorageError` for a write that fails at once.
        """
        # An fsync takes milliseconds, in which the node has to hear and answer. One at a time: what a crash leaves is
        # read by the order in which it was written.
        if self._storage.blocking:
            self._waiting.append(written)
            self._thread.call(partial(self._write, write), self._note)
            return
        try:
            write()
        except BaseException as error:
            broken = as_storage_error(self._storage, error)
            if broken is error:
                raise
            raise broken from error
        written()

    def _write(self, write: Callable[[], None]) -> None:
        """Write, in the thread, unless it is over for good: the write could rest on what is not there."""
        if not self._failed:
            self._failed = True
            write()
            self._failed = False

    def _note(self, raised: BaseException | None) -> None:
        self._raised.append(raised)
        self._wrote()

    def finish(self) -> None:
        """Call ``written`` for the writes that the thread has done. Raises the first :class:`StorageError`."""
        while self._raised:
            raised = self._raised[0]  # which stays there if it is an error: nothing behind it was written
            if raised is not None:
                raise as_storage_error(self._storage, raised)
            self._raised.popleft()
            self._waiting.popleft()()

    def __repr__(self) -> str:
        return f"<StorageWriter of {self._storage!r}, {len(self._waiting)} waiting>"


def as_storage_error(storage: Storage, error: BaseException) -> StorageError:
    """Return what ``storage`` has raised as one kind: whatever it is, nobody knows what is stored."""
    reraise_fatal(error)
    if isinstance(error, StorageError):
        return error
    broken = StorageError(f"{storage!r} failed with {type(error).__name__}")
    broken.__cause__ = error
    return broken
