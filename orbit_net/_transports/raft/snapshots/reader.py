"""Reads a snapshot from the state machine, at exactly one log index. Compaction and backups both use it.

A snapshot that contains a later command has that command applied twice after a restore. So the call of ``snapshot`` or
``snapshot_pieces`` must capture the state. The call of a generator function runs none of its code, and any of its steps
may read the live state. The applier is therefore paused until such a generator has ended. Its pieces go to a temporary
file meanwhile, so the pause never includes a sync of the storage or the time of a backup's client.
"""

from __future__ import annotations

import logging
from collections import deque
from inspect import isgenerator, isgeneratorfunction
from itertools import islice
from time import monotonic
from typing import TYPE_CHECKING, Any, Final, cast

from anyio.lowlevel import checkpoint

from orbit_net._base.aio.threads import run_to_completion
from orbit_net._base.aio.user_errors import raised_by, reraise_fatal
from orbit_net._transports.group.section import section_of
from orbit_net._transports.raft.snapshots.spool import IN_MEMORY, Spool
from orbit_net._transports.raft.state_machine import NoStateMachine, is_incremental

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from orbit_net._transports.raft.applying.applier import Applier
    from orbit_net._transports.raft.state_machine import AnyStateMachine, StateMachine

_log: Final = logging.getLogger("orbit_net.raft")

_PIECE: Final = 1_048_576
_READ_AHEAD: Final = 2
"""Pieces read at once. An iterator may capture the state only in its first step, or after a header."""
BATCH_SECONDS: Final = 0.01
"""Seconds of reading after which other tasks run, as in the applier."""


class SnapshotReader:
    """An iterator over the pieces of the system state and the state machine at ``index``. Use it on the event loop.

    Create it only while the applier is between entries, and await :meth:`read_ahead` before iterating. It raises the
    state machine's exceptions. A large generator is spooled in ``directory``.
    """

    def __init__(self, machine: AnyStateMachine, applier: Applier, directory: Path | None) -> None:
        self.index = applier.index
        self.size = 0
        """Bytes read so far."""
        self._applier = applier
        self._directory = directory
        self._section = section_of(applier.system, has_machine=not isinstance(machine, NoStateMachine))
        self._pieces, self._may_be_live = begin_snapshot(machine)
        self._pauses_applier = False
        self._spooled: Iterator[bytes] = iter(())
        self._ahead = deque(islice(iter(self._read, None), _READ_AHEAD))
        if self._may_be_live:
            self._pauses_applier = True
            applier.pause()

    def __iter__(self) -> Iterator[bytes]:
        return self

    def __next__(self) -> bytes:
        if (piece := next(self._section, None)) is not None:
            self.size += len(piece)
            return piece
        piece = next(self._spooled, None)
        if piece is None:
            piece = self._ahead.popleft() if self._ahead else self._read()
        if piece is None:
            raise StopIteration
        return piece

    def _read(self) -> bytes | None:
        """Return the state machine's next piece, or None at the end."""
        try:
            piece = checked_piece(next(self._pieces))
        except StopIteration:
            self.close()
            return None
        except BaseException:
            self.close()
            raise
        self.size += len(piece)
        return piece

    async def read_ahead(self) -> None:
        """Read a generator to its end, which resumes the applier. Raises :class:`OSError` if the disk is full."""
        spool: Spool | None = None
        batch_start = monotonic()
        try:
            while self._pauses_applier:
                if (piece := self._read()) is not None:
                    self._ahead.append(piece)
                if self.size - (0 if spool is None else spool.size) > IN_MEMORY:
                    spool = spool or Spool(self._directory)
                    await run_to_completion(spool.write, b"".join(self._ahead))
                    self._ahead.clear()
                elif monotonic() - batch_start >= BATCH_SECONDS:
                    await checkpoint()
                    batch_start = monotonic()
        except BaseException:
            self.close()
            raise
        if spool is not None:
            self._spooled = iter(spool)  # the file is deleted with this iterator

    def _resume(self) -> None:
        if self._pauses_applier:
            self._pauses_applier = False
            self._applier.resume()

    def close(self) -> None:
        """Resume the applier, and run a generator's cleanup, which the garbage collector might do on another thread."""
        self._may_be_live = False
        self._resume()
        if isgenerator(self._pieces) and (error := raised_by(self._pieces.close)) is not None:
            reraise_fatal(error)
            _log.error("failed to close the Raft snapshot at index %d", self.index, exc_info=error)


def checked_piece(piece: object) -> bytes:
    """Return a piece of a snapshot. Raises :class:`TypeError` unless it is bytes."""
    if not isinstance(piece, bytes):
        raise TypeError(f"snapshot_pieces() must yield bytes, not {type(piece).__name__}")
    return piece


def begin_snapshot(machine: AnyStateMachine) -> tuple[Iterator[object], bool]:
    """Return the pieces of a snapshot, and whether the body of the state machine's method has yet to run."""
    if is_incremental(machine):
        pieces = iter(machine.snapshot_pieces())
        # A decorator, or a state machine that delegates to another, hides the generator function.
        is_wrapped = isgenerator(pieces) and pieces.__name__ == "snapshot_pieces"
        return pieces, is_wrapped or isgeneratorfunction(machine.snapshot_pieces)
    data: Any = cast("StateMachine", machine).snapshot()
    if not isinstance(data, bytes):
        raise TypeError(f"snapshot() must return bytes, not {type(data).__name__}")
    return (data[at : at + _PIECE] for at in range(0, len(data), _PIECE)), False
