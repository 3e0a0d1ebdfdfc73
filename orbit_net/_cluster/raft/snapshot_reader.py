"""Reads a snapshot from the state machine, at exactly one log index. Compaction and backups both use it.

A snapshot that contains a later command has that command applied twice after a restore. So the call of ``snapshot`` or
``snapshot_pieces`` must capture the state. The call of a generator function runs none of its code, and any of its steps
may read the live state. The applier is therefore paused until such a generator has ended.
"""

from __future__ import annotations

import logging
from collections import deque
from inspect import isgenerator, isgeneratorfunction
from itertools import islice
from typing import TYPE_CHECKING, Any, Final, cast

from anyio.lowlevel import checkpoint

from orbit_net._base.aio.user_errors import raised_by, reraise_fatal
from orbit_net._cluster.raft.state_machine import is_incremental

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from orbit_net._cluster.raft.applier import Applier
    from orbit_net._cluster.raft.state_machine import AnyStateMachine, StateMachine

_log: Final = logging.getLogger("orbit_net.raft")

_PIECE: Final = 1_048_576
_READ_AHEAD: Final = 2
"""Pieces read at once from a returned iterator. It may capture the state only in its first step, or after a header."""


class SnapshotReader:
    """An iterator over the pieces of the state at ``index``. Use and close it on the event loop.

    Create it only while the applier is between entries. It raises the state machine's exceptions.
    """

    def __init__(self, machine: AnyStateMachine, applier: Applier) -> None:
        self.index = applier.index
        self.size = 0
        """Bytes read so far."""
        self._applier = applier
        self._pieces, self.pauses_applier = _begin(machine)
        self._ahead: deque[object] = deque()
        if self.pauses_applier:
            applier.pause()
        else:
            self._ahead.extend(islice(self._pieces, _READ_AHEAD))

    def __iter__(self) -> Iterator[bytes]:
        return self

    def __next__(self) -> bytes:
        try:
            piece = self._ahead.popleft() if self._ahead else next(self._pieces)
            if not isinstance(piece, bytes):
                raise TypeError(f"snapshot_pieces() must yield bytes, not {type(piece).__name__}")
        except BaseException:
            self.close()
            raise
        self.size += len(piece)
        return piece

    async def detach(self) -> Iterable[bytes]:
        """Return the pieces for a consumer that may be slow. If commands would wait for it, read them into memory."""
        if not self.pauses_applier:
            return self
        pieces = []
        try:
            for piece in self:
                pieces.append(piece)
                await checkpoint()
        finally:
            self.close()
        return pieces

    def close(self) -> None:
        """Resume the applier, and run a generator's cleanup, which the garbage collector might do on another thread."""
        if self.pauses_applier:
            self.pauses_applier = False
            self._applier.resume()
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
