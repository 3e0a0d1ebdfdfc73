"""What a storage is asked to do, one thing after the other."""

from __future__ import annotations

from collections import deque
from functools import partial
from typing import TYPE_CHECKING

from orbit_net._base.aio.user_errors import let_through
from orbit_net._cluster.raft.writer_thread import WriterThread
from orbit_net.errors import StorageError

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._cluster.raft.storage.memory import Storage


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
    let_through(error)
    if isinstance(error, StorageError):
        return error
    broken = StorageError(f"{storage!r} failed with {type(error).__name__}")
    broken.__cause__ = error
    return broken
