"""Ordered group commit of transaction records, with callbacks that run once the records are durable."""

from __future__ import annotations

import logging
from collections import deque
from contextlib import closing
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Generic, Protocol, TypeVar

import anyio
import anyio.lowlevel

from orbit_net._base.aio.backend import LoneSignal
from orbit_net._base.aio.threads import run_cleanup, run_to_completion
from orbit_net._base.aio.user_errors import raised_by, reraise_fatal
from orbit_net._base.aio.writer_thread import WriterThread
from orbit_net._base.contracts import Method, completed, implements
from orbit_net._base.validation import shown
from orbit_net._transports.common.wal.stuck_writes import StuckWriteWatch, run_watched
from orbit_net._transports.transactions.core.effects import Effects
from orbit_net._transports.transactions.storage.disk import is_built_in
from orbit_net._transports.transactions.storage.log import MemoryLog, MemoryVoteLog
from orbit_net.errors import ConfigurationError, StorageError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence


Record = TypeVar("Record")

_log = logging.getLogger("orbit_net.transactions")

_LAZY: Final = 256
"""Maximum lazy records to buffer before they are written on their own."""
_LAZY_INTERVAL: Final = 1.0
"""Seconds without a write after which lazy records get their own, so they wait at most twice as long.

Without a limit, a crash after idle days would resend a Commit that its participant no longer recognises. A log that is
written more often than this needs no additional sync.
"""


class Log(Protocol):
    """The methods that decision logs and vote logs share; see :class:`~orbit_net.transactions.DecisionLog`."""

    blocking: bool

    def load(self) -> Any:
        """Open the log and return its contents."""

    def write(self, records: Sequence[Any]) -> None:
        """Append the records and return once they are durable."""

    @property
    def checkpoint_due(self) -> bool:
        """Whether :meth:`checkpoint` should be called."""

    def checkpoint(self) -> None:
        """Compact the log. Writes may happen concurrently."""

    def close(self) -> None:
        """Release the log's resources."""


_METHODS: Final = (
    Method("load"),
    Method("write", ("records",)),
    Method("checkpoint", is_required=False),
    Method("close", is_required=False),
)


def check_log(log: object, expected: str, other_kind: tuple[type, ...]) -> None:
    """Raise :class:`ConfigurationError` if ``log`` could not store records.

    Decision logs and vote logs have the same methods, so ``other_kind`` names the classes that do not fit.
    """
    if isinstance(log, other_kind):
        raise ConfigurationError(f"{type(log).__name__} is the other kind of log; it must be {expected}")
    implements("log", log, expected, _METHODS)


class Journal(Generic[Record]):
    """Writes one log's records in order. Records that arrive during a write form the next batch (group commit).

    ``failed`` is called once, with the first log error. Nothing is written after it.

    The built-in disk logs are written on a thread that lasts from the first write to the end of :meth:`run`. The
    application's code runs in anyio's worker threads, where it has its context variables and ``from_thread``.
    """

    def __init__(self, log: Log, failed: Callable[[StorageError], None]) -> None:
        self.failure: StorageError | None = None
        self._log = log
        self._failed = failed
        self._queue: deque[tuple[tuple[Record, ...], Callable[[], None]]] = deque()
        self._handed_over: list[Record] = []  # a batch whose thread has not yet started to write it
        self._thread = WriterThread()
        self._watch = StuckWriteWatch(log)
        self._lazy: list[Record] = []
        self._busy = False
        self._closed = False
        self.writes = 0
        """Counts the writes to a log that blocks."""
        self._work = LoneSignal()
        self._grown = LoneSignal()
        self._buffered = LoneSignal()
        self._waiting: dict[anyio.Event, None] = {}  # woken in insertion order

    async def load(self) -> Any:
        """Return the log's contents. Raises :class:`StorageError`."""
        if self._log.blocking:
            return await run_watched(self._log, self._log.load, is_bulk=True)
        return self._log.load()

    def submit(self, effects: Effects[Record], follow: Callable[[], None]) -> None:
        """Call ``follow`` once the records of these effects and all earlier ones are durable, possibly immediately.

        Never waits. ``follow`` is not called if the log fails or is closed.
        """
        if self.failure is not None or self._closed:
            return
        records = effects.records
        # Buffered lazy records go first, to keep the order of the records.
        if records and self._lazy:
            records, self._lazy = (*self._lazy, *records), []
        if effects.lazy:
            self._lazy.extend(effects.lazy)
            self._buffered.set()
        if len(self._lazy) > _LAZY:
            records, self._lazy = (*records, *self._lazy), []
        # Nothing to write and nothing to wait for.
        if not records and not self._queue and not self._busy:
            follow()
        elif self._log.blocking:
            self._queue.append((records, follow))
            self._work.set()
        elif self._written(partial(self._write, records)):
            follow()

    async def written(self, effects: Effects[Record]) -> None:
        """Submit effects and wait until they are durable. Raises :class:`StorageError` if the log fails or is closed.

        The records are written even if the caller is cancelled.
        """
        done = anyio.Event()
        self.submit(effects, done.set)
        # Already durable, but every wait must still be a checkpoint.
        if done.is_set():
            await anyio.lowlevel.checkpoint()
            return
        self._check()
        self._waiting[done] = None
        try:
            await done.wait()
        finally:
            del self._waiting[done]
        self._check()

    def _write(self, records: Sequence[Record]) -> None:
        write: Callable[..., object] = self._log.write
        completed("write()", write(records))

    def _check(self) -> None:
        if self.failure is not None:
            raise StorageError(f"the transaction log {self._log!r} has failed: {self.failure}") from self.failure
        if self._closed:
            raise StorageError(f"the transaction log {self._log!r} is closed")

    def _written(self, write: Callable[[], None]) -> bool:
        """Run a write and return whether it succeeded. A failure stops the journal."""
        try:
            write()
        except BaseException as error:  # noqa: BLE001 - after any exception, the log's contents are unknown
            self._fail(error)
            return False
        return True

    async def run(self) -> None:
        """Write batches until cancelled or the log fails. A write in progress completes despite cancellation."""
        async with self._thread:
            while self.failure is None:
                if self._queue:
                    await anyio.lowlevel.checkpoint_if_cancelled()
                while not self._queue:
                    await self._work.wait()
                batch, self._queue = self._queue, deque()
                # Effects without records are queued too, because their messages may depend on earlier records.
                records = [record for some, _ in batch for record in some]
                self._busy = True
                raised = None
                if records:
                    with self._watch.writing():
                        raised = await self._write_in_thread(records)
                if raised is not None:
                    self._fail(raised)
                    return
                self._busy = False
                self._grown.set()
                for _, follow in batch:
                    follow()

    def _write_in_thread(self, records: list[Record]) -> Awaitable[BaseException | None]:
        def write() -> None:
            self._handed_over = []
            self._write(records)

        self._handed_over = records
        self.writes += 1
        if is_built_in(self._log):
            return self._thread.complete(write)
        return run_to_completion(raised_by, write)

    async def flush_lazy(self) -> None:
        """Write the lazy records that no later write has included. Sets no timer while there are none."""
        if type(self._log) in (MemoryLog, MemoryVoteLog):  # a crash loses their records anyway
            return
        while self.failure is None:
            while not self._lazy:
                await self._buffered.wait()
            buffer = self._lazy
            await anyio.sleep(_LAZY_INTERVAL)
            if self._lazy is buffer:  # each write replaces the list
                self._lazy = []
                self.submit(Effects(records=tuple(buffer)), lambda: None)

    async def shorten(self) -> None:
        """Run checkpoints when they are due, concurrently with :meth:`run`, so that they do not delay commits."""
        while self.failure is None:
            while not getattr(self._log, "checkpoint_due", False):  # a user's log need not have checkpoints
                await self._grown.wait()
            with self._watch.writing(is_bulk=True):
                raised = await run_to_completion(raised_by, self._log.checkpoint)
            if raised is not None:
                self._fail(raised)

    def _fail(self, error: BaseException) -> None:
        reraise_fatal(error)
        if self.failure is not None:
            return
        _log.error("the transaction log failed", exc_info=error)
        self.failure = error if isinstance(error, StorageError) else StorageError(f"{self._log!r}: {shown(error)}")
        self._release()
        self._failed(self.failure)

    def _release(self) -> None:
        for event in self._waiting:
            event.set()

    async def close(self) -> None:
        """Flush the remaining records, unless the log has failed, and close it."""
        self._closed = True
        self._release()
        # Cancellation may have kept a batch from starting. Without it, the later records would follow a gap.
        left = self._handed_over + [record for some, _ in self._queue for record in some] + self._lazy
        self._queue.clear()
        self._handed_over, self._lazy = [], []

        def close() -> None:
            try:
                # No caller waits for these, but writing them saves queries after a restart.
                if left and self.failure is None:
                    self._write(left)
            except Exception as error:  # noqa: BLE001 - losing them is safe
                _log.warning("failed to flush the transaction log on close: %s", error)
            finally:
                self._log.close()

        if self._log.blocking:
            # Flush even if the caller is being cancelled.
            with closing(self._watch), self._watch.writing():
                await run_cleanup(close)
        else:
            close()

    def __repr__(self) -> str:
        state = "failed" if self.failure is not None else f"{len(self._queue)} waiting, {len(self._lazy)} lazy"
        return f"<Journal of {self._log!r}, {state}>"
