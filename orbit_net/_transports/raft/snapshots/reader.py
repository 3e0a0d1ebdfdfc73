"""Reads a snapshot from the state machine, at exactly one log index. Compaction and backups both use it.

A snapshot that contains a later command has that command applied twice after a restore. So the call of ``snapshot`` or
``snapshot_pieces`` must capture the state. The call of a generator function runs none of its code, and any of its steps
may read the live state. The applier is therefore paused while such a generator is read into memory.

That pause is bounded, and never includes the time of a disk or a client. A generator that has frozen its state may be
arbitrarily long, and must not make proposals time out. It looks like one that has not, so both get a warning.
"""

from __future__ import annotations

import logging
from collections import deque
from inspect import isgenerator, isgeneratorfunction
from itertools import islice
from time import monotonic
from typing import TYPE_CHECKING, Any, Final, cast

from anyio.lowlevel import checkpoint

from orbit_net._base.aio.user_errors import raised_by, reraise_fatal
from orbit_net._transports.raft.state_machine import is_incremental

if TYPE_CHECKING:
    from collections.abc import Iterator

    from orbit_net._transports.raft.applying.applier import Applier
    from orbit_net._transports.raft.state_machine import AnyStateMachine, StateMachine

_log: Final = logging.getLogger("orbit_net.raft")

_PIECE: Final = 1_048_576
_READ_AHEAD: Final = 2
"""Pieces read at once. An iterator may capture the state only in its first step, or after a header."""
_MAX_PAUSE: Final = 0.5
"""Seconds for which a generator may run while commands wait: a tenth of the default proposal timeout."""
_MAX_BUFFER: Final = 67_108_864
"""Bytes of a generator that are held in memory: as much as the log may have before it is compacted."""
_BATCH: Final = 0.01
"""Seconds of reading after which other tasks run, as in the applier."""


class SnapshotReader:
    """An iterator over the pieces of the state at ``index``. Use and close it on the event loop.

    Create it only while the applier is between entries, and await :meth:`read_ahead` before iterating. It raises the
    state machine's exceptions.
    """

    def __init__(self, machine: AnyStateMachine, applier: Applier) -> None:
        self.index = applier.index
        self.size = 0
        """Bytes read so far."""
        self._applier = applier
        self._pieces, self._may_be_live = _begin(machine)
        self._pauses_applier = False
        self._ahead = deque(islice(iter(self._read, None), _READ_AHEAD))
        if self._may_be_live:
            self._pauses_applier = True
            applier.pause()

    def __iter__(self) -> Iterator[bytes]:
        return self

    def __next__(self) -> bytes:
        piece = self._ahead.popleft() if self._ahead else self._read()
        if piece is None:
            raise StopIteration
        return piece

    def _read(self) -> bytes | None:
        """Return the state machine's next piece, or None at the end."""
        if self._may_be_live and self._applier.index != self.index:
            self._may_be_live = False  # warn once
            _log.warning(
                "the generator snapshot_pieces() is too long for commands to wait. Unless it has frozen the state, "
                "the Raft snapshot at index %d contains later commands, and a restore applies them twice. Make it a "
                "plain method that freezes the state and returns an iterator",
                self.index,
            )
        try:
            piece = next(self._pieces)
            if not isinstance(piece, bytes):
                raise TypeError(f"snapshot_pieces() must yield bytes, not {type(piece).__name__}")
        except StopIteration:
            self.close()
            return None
        except BaseException:
            self.close()
            raise
        self.size += len(piece)
        return piece

    async def read_ahead(self) -> None:
        """Read a generator into memory until it ends or reaches a limit, and then resume the applier."""
        spent = 0.0  # without the time of other tasks, which must not end the pause for a small state
        batch_start = monotonic()
        try:
            while self._pauses_applier and self.size < _MAX_BUFFER and spent < _MAX_PAUSE:
                if (piece := self._read()) is not None:
                    self._ahead.append(piece)
                if (elapsed := monotonic() - batch_start) >= _BATCH:
                    spent += elapsed
                    await checkpoint()
                    batch_start = monotonic()
        except BaseException:
            self.close()
            raise
        self._resume()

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


def _begin(machine: AnyStateMachine) -> tuple[Iterator[object], bool]:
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
