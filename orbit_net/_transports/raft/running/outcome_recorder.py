"""Stores a node's history of outcomes: before an exception counts as a result, and otherwise at an interval.

A crash can therefore lose the successes of the last interval, but no exception that was checked. A replay then treats
those entries like new ones, and the voters still report on them.
"""

from __future__ import annotations

from functools import partial
from math import inf
from typing import TYPE_CHECKING, Final

from orbit_net._base.aio.backend import clock
from orbit_net._transports.common.wal.stuck_writes import run_watched
from orbit_net._transports.raft.storage.contract import outcome_writer

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._transports.raft.core.log import RaftLog
    from orbit_net._transports.raft.core.outcome_history import OutcomeHistory
    from orbit_net._transports.raft.storage.memory import Storage
    from orbit_net._transports.raft.storage.writer import StorageWriter

_INTERVAL: Final = 0.5
"""Seconds between two records of a node that applies commands. Each takes two syncs."""


class OutcomeRecorder:
    """Writes records of ``history`` to ``storage``, one at a time. A program's own storage gets none.

    Neither does that of a node without a state machine (``is_enabled`` is false), whose successes mean nothing.
    """

    def __init__(
        self, history: OutcomeHistory, log: RaftLog, storage: Storage, writer: StorageWriter, *, is_enabled: bool
    ) -> None:
        self._history = history
        self._log = log
        self._writer = writer
        self._storage = storage
        self._write = outcome_writer(storage) if is_enabled else None
        self._clock = clock()
        self._stored = history.applied
        self._started_at = -inf
        self._is_writing = False

    def look(self, applied: int) -> None:
        """Start a write if one is due. Call this at each tick."""
        if self._clock() - self._started_at >= _INTERVAL:
            self.store(applied)

    def store(self, applied: int) -> bool:
        """Return whether the outcomes up to ``applied`` are durable. If not, start a write, and call this again."""
        # A write behind that of a snapshot would be reported as stuck.
        if not (self._is_writing or self._log.installing) and (write := self._next_write(applied)) is not None:
            self._is_writing = True
            self._started_at = self._clock()
            self._writer.submit(write, partial(self._written, self._history.applied))
        return self._write is None or applied <= self._stored

    async def store_last(self, applied: int) -> None:
        """Store the outcomes up to ``applied`` after the writer has ended. Raises :class:`StorageError`."""
        write = self._next_write(applied)
        if write is None:
            return
        if self._writer.blocking:
            await run_watched(self._storage, write)
        else:
            write()

    def _next_write(self, applied: int) -> Callable[[], None] | None:
        """Return the function that stores the outcomes up to ``applied``, unless they are stored. It blocks."""
        if self._write is None or applied <= self._stored:
            return None
        self._history.advance(applied)
        return partial(self._write, self._history.to_record(self._log.base, self._log.snapshot.index))

    def _written(self, applied: int) -> None:
        self._is_writing = False
        self._stored = applied
