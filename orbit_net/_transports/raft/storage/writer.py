"""Ordered Raft storage writes, on a dedicated thread if the storage blocks."""

from __future__ import annotations

import os
from collections import deque
from functools import partial
from typing import TYPE_CHECKING

from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._base.aio.writer_thread import WriterThread
from orbit_net._transports.common.wal.stuck_writes import StuckWriteWatch
from orbit_net.errors import StorageError

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._transports.raft.storage.memory import Storage


class StorageWriter:
    """Performs storage writes in order. A blocking storage is written on a thread, which requires :meth:`run`.

    ``wrote`` is called after each write on the thread, so that the driver calls :meth:`finish`. After the first error
    nothing more is written, because the stored state is unknown.
    """

    def __init__(self, storage: Storage, *, wrote: Callable[[], None]) -> None:
        self._storage = storage
        self._wrote = wrote
        self._thread = WriterThread()
        self._waiting: deque[Callable[[], None]] = deque()
        self._raised: deque[BaseException | None] = deque()
        self._failed = False
        self._latest: object = None
        self.watch = StuckWriteWatch(storage)
        self.run = self._thread.run
        """Run the writer thread until cancelled."""

    @property
    def blocking(self) -> bool:
        """Whether writes happen on the thread."""
        return self._storage.blocking

    def submit(self, write: Callable[[], None], written: Callable[[], None]) -> None:
        """Call ``write`` and then ``written``: immediately, or through the thread if the storage blocks.

        Raises :class:`StorageError` if an immediate write fails.
        """
        # The node must keep processing messages during an fsync. Writes are serial because recovery relies on their
        # order.
        if self._storage.blocking:
            self._waiting.append(written)
            self._latest = self.watch.start()
            self._thread.call(partial(self._write, write), partial(self._on_written, self._latest))
            return
        try:
            write()
        except BaseException as error:
            broken = as_storage_error(self._storage, error)
            if broken is error:
                raise
            raise broken from error
        written()

    def progress_reporter(self) -> Callable[[], None]:
        """Within a write, return the function by which it shows that it is not stuck."""
        return partial(self.watch.record_progress, self._latest)

    def _write(self, write: Callable[[], None]) -> None:
        """Run a write on the thread, unless an earlier one has failed."""
        if not self._failed:
            self._failed = True
            write()
            self._failed = False

    def _on_written(self, write: object, raised: BaseException | None) -> None:
        self.watch.end(write)
        self._raised.append(raised)
        self._wrote()

    def finish(self) -> None:
        """Call ``written`` for each completed write. Raises the first :class:`StorageError`."""
        while self._raised:
            raised = self._raised[0]  # an error stays in the queue: nothing after it was written
            if raised is not None:
                raise as_storage_error(self._storage, raised)
            self._raised.popleft()
            self._waiting.popleft()()

    def __repr__(self) -> str:
        return f"<StorageWriter of {self._storage!r}, {len(self._waiting)} waiting>"


def as_storage_error(storage: Storage, error: BaseException) -> StorageError:
    """Convert any exception of ``storage`` to a :class:`StorageError`."""
    reraise_fatal(error)
    if isinstance(error, StorageError):
        return error
    cause = type(error).__name__  # the text of a program's error may have a secret
    if isinstance(error, OSError) and isinstance(error.errno, int):
        cause = f"{cause}: {os.strerror(error.errno)}"
    broken = StorageError(f"{storage!r} failed with {cause}. Fix the cause, then restart the node")
    broken.__cause__ = error
    return broken
