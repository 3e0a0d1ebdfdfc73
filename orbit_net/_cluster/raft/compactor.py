"""Snapshots of a node's own state, after which the log may shrink (§7)."""

from __future__ import annotations

import logging
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final, cast

from anyio import from_thread, to_thread
from anyio.lowlevel import checkpoint

from orbit_net._base.aio.tasks import Signal
from orbit_net._base.aio.user_errors import raised_by, reraise_fatal
from orbit_net._base.observe.topics import observed
from orbit_net._cluster.raft.core.messages import Snapshot
from orbit_net._cluster.raft.state_machine import is_incremental
from orbit_net._cluster.raft.storage_writer import as_storage_error

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from orbit_net._cluster.raft.applier import Applier
    from orbit_net._cluster.raft.core.raft import RaftCore
    from orbit_net._cluster.raft.state_machine import AnyStateMachine, StateMachine
    from orbit_net._cluster.raft.storage.memory import Storage


_log = logging.getLogger("orbit_net.raft")

_PIECE: Final = 1_048_576
_ENTRY: Final = 200
"""Bytes that an entry takes in memory beside its command."""
_LARGE: Final = 67_108_864
"""Bytes of log that are worth a snapshot, however few entries they are."""


class Compactor:
    """Takes a snapshot when the log has become long, for a state as large as it is, and lets the core know.

    At least ``threshold`` entries or 64 MiB, and as many bytes of log as the last snapshot had: so an entry costs the
    same whatever the size of the state, and the log takes no more room than that. ``failed`` gets the error of the
    storage.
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
    ) -> None:
        self._core = core
        self._storage = storage
        self._machine = machine
        self._applier = applier
        self._threshold = threshold
        self._failed = failed
        self._at = core.log.snapshot.index  # the last index at which a snapshot was taken, or could not be
        self._grown = 0  # what the applier had grown by then
        self.size = 0
        """Bytes of the last snapshot that was taken."""
        self._begun: tuple[Snapshot, _Pieces, int] | None = None
        self.stopped = False
        self._work = Signal()

    def look(self) -> None:
        """Begin a snapshot if one is due; the state is that of this moment. Returns at once."""
        log, applier = self._core.log, self._applier
        at = max(log.snapshot.index, self._at)
        since = applier.index - at
        size = applier.grown - self._grown + since * _ENTRY
        if (since < self._threshold and size < _LARGE) or self._begun is not None or applier.busy:
            return
        # One from the leader is still on its way to the disk: what was there before has no part in the log any more.
        if self._storage.snapshot.index < log.snapshot.index:
            return
        if size < self.size:
            return
        self._at, self._grown = applier.index, applier.grown
        term = log.term(applier.index)
        assert term is not None
        pieces = self._pieces()
        if pieces is not None:
            # A follower that is a little behind gets entries from the kept half, and not a snapshot of everything.
            keep = since // 2
            self._begun = Snapshot(applier.index, term, log.membership_at(applier.index)), pieces, keep
            self._work.set()

    def _pieces(self) -> _Pieces | None:
        try:
            if is_incremental(self._machine):
                return _Pieces(self, iter(self._machine.snapshot_pieces()))
            data: Any = cast("StateMachine", self._machine).snapshot()
            if not isinstance(data, bytes):
                raise TypeError(f"a snapshot is bytes, not {type(data).__name__}")
        except BaseException as error:  # noqa: BLE001 - a state machine may raise anything
            reraise_fatal(error)
            self._note(self._at, error)
            return None
        return _Pieces(self, (data[at : at + _PIECE] for at in range(0, len(data), _PIECE)))

    def _note(self, index: int, error: BaseException) -> None:
        """Nothing is lost but room in the log."""
        _log.error("no snapshot was taken at %d", index, exc_info=error)

    # --- storing ---------------------------------------------------------------------------------

    async def run(self) -> None:
        """Store what was begun, until cancelled or failed."""
        while True:
            while self._begun is None:
                await self._work.wait()
            snapshot, pieces, keep = self._begun
            raised = await self._store(snapshot, pieces, snapshot.index - keep)
            if isinstance(raised, _NotTaken):
                if raised.__cause__ is not None:
                    self._note(snapshot.index, raised.__cause__)
            elif raised is not None:
                self._failed(as_storage_error(self._storage, raised))
                return
            else:
                self._compact(keep)
            self._begun = None

    async def _store(self, snapshot: Snapshot, pieces: _Pieces, first: int) -> BaseException | None:
        if self._storage.blocking:
            drawn = replace(snapshot, data=pieces.from_thread())
            return await to_thread.run_sync(raised_by, lambda: self._storage.compact(drawn, first))
        data = []
        try:
            while (piece := pieces.draw()) is not None:
                data.append(piece)
                await checkpoint()
        except _NotTaken as error:
            return error
        return raised_by(lambda: self._storage.compact(replace(snapshot, data=data), first))

    def _compact(self, keep: int) -> None:
        stored = self._storage.snapshot
        if stored.index > self._core.log.snapshot.index:  # else one from the leader came meanwhile
            self._core.compact(stored, keep=keep)
            if observed.raft is not None:
                from orbit_net._base.observe.raft import SnapshotTaken  # noqa: PLC0415 - few observe

                observed.raft.tell(SnapshotTaken(self._core.id, stored.index, self.size))

    def stop(self) -> None:
        """Draw nothing more from the state machine: a large state would keep a node that ends."""
        self.stopped = True


class _NotTaken(Exception):
    """The state machine has not given its state; the cause is what it raised, if it did."""


class _Pieces:
    """What a state machine hands out, drawn in the event loop, one piece after the other."""

    def __init__(self, owner: Compactor, pieces: Iterator[bytes]) -> None:
        self._owner = owner
        self._pieces = pieces
        self._size = 0

    def draw(self) -> bytes | None:
        """Return the next piece, None at the end. Raises :class:`_NotTaken`."""
        if self._owner.stopped:
            raise _NotTaken
        try:
            piece: Any = next(self._pieces, None)
            if piece is not None and not isinstance(piece, bytes):
                raise TypeError(f"a piece of a snapshot is bytes, not {type(piece).__name__}")
        except BaseException as error:
            reraise_fatal(error)
            raise _NotTaken from error
        if piece is None:
            self._owner.size = self._size
            return None
        self._size += len(piece)
        return piece

    def from_thread(self) -> Iterator[bytes]:
        """Yield the pieces in a worker thread."""
        while (piece := from_thread.run_sync(self.draw)) is not None:
            yield piece
