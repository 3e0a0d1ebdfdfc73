"""Log compaction: takes snapshots of the local state machine and truncates the log (Raft §7).

A follower may receive a snapshot from the leader while it takes an older one of its own. If the older one were stored
last, the storage would lack the entries between the two. A storage need not prevent that. The compactor abandons its
snapshot instead, and the leader's is written only once the storage's ``compact`` has returned.
"""

from __future__ import annotations

import logging
from dataclasses import replace
from threading import Lock
from typing import TYPE_CHECKING, Final

from anyio import from_thread
from anyio.lowlevel import checkpoint

from orbit_net._base.aio.tasks import Signal
from orbit_net._base.aio.threads import run_to_completion
from orbit_net._base.aio.user_errors import raised_by, reraise_fatal
from orbit_net._base.observe.topics import observed
from orbit_net._transports.raft.core.messages import Snapshot
from orbit_net._transports.raft.snapshots.reader import SnapshotReader
from orbit_net._transports.raft.storage.contract import directory_of
from orbit_net._transports.raft.storage.writer import as_storage_error

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from orbit_net._transports.common.wal.stuck_writes import StuckWriteWatch
    from orbit_net._transports.raft.applying.applier import Applier
    from orbit_net._transports.raft.core.raft import RaftCore
    from orbit_net._transports.raft.state_machine import AnyStateMachine
    from orbit_net._transports.raft.storage.memory import Storage


_log = logging.getLogger("orbit_net.raft")

_ENTRY: Final = 200
"""Memory overhead of an entry in bytes, excluding its command."""
_LARGE: Final = 67_108_864
"""Log size in bytes that triggers a snapshot regardless of the number of entries."""


class Compactor:
    """Takes a snapshot when the log has grown enough, and then compacts the core's log.

    A snapshot is due after ``threshold`` entries or 64 MiB, provided that the log is at least as large as the last
    snapshot. This keeps the amortised cost per entry independent of the state size. ``failed`` is called with any
    storage error.
    """

    def __init__(
        self,
        core: RaftCore,
        storage: Storage,
        machine: AnyStateMachine,
        applier: Applier,
        *,
        threshold: int,
        failed: Callable[[Exception], None],
        watch: StuckWriteWatch,
    ) -> None:
        self._watch = watch
        self._core = core
        self._storage = storage
        self._machine = machine
        self._applier = applier
        self._threshold = threshold
        self._failed = failed
        self._at = core.log.snapshot.index  # index of the last snapshot attempt
        self._grown = 0  # applier.grown at that attempt
        self.size = 0
        """Size of the last snapshot in bytes."""
        self._started: tuple[Snapshot, SnapshotReader, int] | None = None
        self.stopped = False
        self.keeps_whole_log = False
        """Set if the transport cannot carry snapshots, so that any member may need any entry."""
        self._has_warned = False
        self._work = Signal()
        self.storing = Lock()
        """Held while a snapshot is written to the storage, be it a local one or the leader's."""

    def look(self) -> None:
        """Start a snapshot of the current state if one is due. Does not block."""
        log, applier = self._core.log, self._applier
        at = max(log.snapshot.index, self._at)
        since = applier.index - at
        size = applier.grown - self._grown + since * _ENTRY
        if (since < self._threshold and size < _LARGE) or self._started is not None:
            return
        if since <= 0 or not applier.is_between_entries or applier.may_rewind:
            return
        if self.keeps_whole_log:
            self._warn_of_growth()
            return
        # A snapshot from the leader is still being written, and it supersedes the current state.
        if self._storage.snapshot.index < log.snapshot.index:
            return
        if size < self.size:
            return
        self._at, self._grown = applier.index, applier.grown
        term = log.term(applier.index)
        assert term is not None
        try:
            reader = SnapshotReader(self._machine, applier, directory_of(self._storage))
        except BaseException as error:  # noqa: BLE001 - a state machine may raise anything
            reraise_fatal(error)
            self._log_failure(applier.index, error)
            return
        # Keep half of the entries, so that a slightly lagging follower does not need a snapshot.
        keep = since // 2
        self._started = Snapshot(applier.index, term, log.membership_at(applier.index)), reader, keep
        self._work.set()

    def _warn_of_growth(self) -> None:
        if not self._has_warned:
            self._has_warned = True
            _log.warning(
                "%s does not compact its Raft log, which therefore grows without limit: its transport cannot carry "
                "snapshots. Use a transport with run() and send(), such as GrpcRaftTransport",
                self._core.id,
            )

    def _log_failure(self, index: int, error: BaseException) -> None:
        """Log a failed snapshot. No data is lost; the log only stays longer."""
        _log.error("failed to take a Raft snapshot at index %d", index, exc_info=error)

    # --- storing ---------------------------------------------------------------------------------

    async def run(self) -> None:
        """Write started snapshots to storage, until cancelled or the storage fails."""
        while True:
            while self._started is None:
                await self._work.wait()
            snapshot, reader, keep = self._started
            raised = await self._store(snapshot, reader, snapshot.index - keep)
            reader.close()
            if isinstance(raised, _NotTaken):
                if raised.__cause__ is not None:
                    self._log_failure(snapshot.index, raised.__cause__)
            elif raised is not None:
                self._failed(as_storage_error(self._storage, raised))
                return
            else:
                self._compact(keep)
            self._started = None

    async def _store(self, snapshot: Snapshot, reader: SnapshotReader, first: int) -> BaseException | None:
        try:
            await reader.read_ahead()
        except BaseException as error:  # noqa: BLE001 - a state machine may raise anything
            reraise_fatal(error)
            self._log_failure(snapshot.index, error)
            return _NotTaken()
        if self._storage.blocking:
            with self._watch.writing(is_bulk=True) as write:
                drawn = replace(snapshot, data=self._draw_from_thread(reader, write))
                return await run_to_completion(raised_by, lambda: self._write(drawn, first))
        data = []
        try:
            while (piece := self._draw(reader)) is not None:
                data.append(piece)
                await checkpoint()
        except _NotTaken as error:
            return error
        return raised_by(lambda: self._write(replace(snapshot, data=data), first))

    def _write(self, snapshot: Snapshot, first: int) -> None:
        """Pass a snapshot to the storage, on a worker thread if that blocks. Raises :class:`_NotTaken`."""
        with self.storing:
            if self._is_superseded(snapshot.index):
                raise _NotTaken
            self._storage.compact(snapshot, first)

    def _is_superseded(self, index: int) -> bool:
        """Return whether a snapshot from the leader covers ``index``. The core has it before its write starts."""
        return self._core.log.snapshot.index >= index

    def _draw(self, reader: SnapshotReader) -> bytes | None:
        """Return the next piece, or None at the end. Raises :class:`_NotTaken`."""
        if self.stopped or self._is_superseded(reader.index):
            raise _NotTaken
        try:
            piece = next(reader, None)
        except BaseException as error:
            reraise_fatal(error)
            raise _NotTaken from error
        if piece is None:
            self.size = reader.size
        return piece

    def _draw_from_thread(self, reader: SnapshotReader, write: object) -> Iterator[bytes]:
        while (piece := from_thread.run_sync(self._draw, reader)) is not None:
            self._watch.record_progress(write)
            yield piece

    def _compact(self, keep: int) -> None:
        stored = self._storage.snapshot
        if stored.index > self._core.log.snapshot.index:  # otherwise a newer snapshot has arrived from the leader
            self._core.compact(stored, keep=keep)
            if observed.raft is not None:
                from orbit_net._base.observe.raft import SnapshotTaken  # noqa: PLC0415 - loaded only when observed

                observed.raft.tell(SnapshotTaken(self._core.id, stored.index, self.size))

    def stop(self) -> None:
        """Abandon the snapshot in progress, so that a large state does not delay shutdown."""
        self.stopped = True
        if self._started is not None:
            _, reader, _ = self._started
            reader.close()


class _NotTaken(Exception):
    """The snapshot was abandoned. If the state machine raised an exception, that is the cause."""
