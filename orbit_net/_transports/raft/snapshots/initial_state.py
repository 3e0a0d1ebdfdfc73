"""The state that a state machine had before the first entry of its log.

A state machine may outlive its node, as an object or on disk. A start must therefore always restore it before the log
is applied, also before the first compaction. The initial state is the data of the snapshot at index 0. It starts with a
mark, because an empty snapshot is valid and logs up to 0.12.0 have no such data.

A node that joins later may have been given another state. So the leader sends it this one, in the place of the first
entry (see ``RaftLog.first_snapshot``).
"""

from __future__ import annotations

from itertools import chain
from time import monotonic
from typing import TYPE_CHECKING, Final

from anyio.lowlevel import checkpoint

from orbit_net._base.aio.threads import run_to_completion
from orbit_net._transports.raft.snapshots.reader import BATCH_SECONDS, begin_snapshot, checked_piece
from orbit_net._transports.raft.snapshots.spool import IN_MEMORY, Spool
from orbit_net.errors import StorageError

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator
    from pathlib import Path

    from orbit_net._transports.raft.state_machine import AnyStateMachine

_KIND: Final = b"orbit-initial-state "
_MARK: Final = _KIND + b"1\n"


async def take_initial_state(machine: AnyStateMachine, directory: Path | None) -> Iterable[bytes]:
    """Return the marked state of ``machine``. A large one is spooled in ``directory``. Raises as the machine does."""
    pieces, _ = begin_snapshot(machine)
    unwritten = bytearray(_MARK)
    spool: Spool | None = None
    batch_start = monotonic()
    for piece in pieces:
        unwritten += checked_piece(piece)
        if len(unwritten) > IN_MEMORY:
            spool = spool or Spool(directory)
            await run_to_completion(spool.write, bytes(unwritten))
            unwritten.clear()
        elif monotonic() - batch_start >= BATCH_SECONDS:
            await checkpoint()
            batch_start = monotonic()
    if spool is None:
        return (bytes(unwritten),)
    await run_to_completion(spool.write, bytes(unwritten))
    return spool


def read_initial_state(data: Iterable[bytes], *, where: object) -> Iterable[bytes] | None:
    """Return the state in the data of a snapshot at index 0, if any. Blocks, and raises :class:`StorageError`."""
    head, _ = _split(data)
    if not head.startswith(_KIND):
        return None
    if not head.startswith(_MARK):
        raise StorageError(f"the initial state in {where!r} has an unknown format; use the release that wrote it")
    return Unmarked(data)


class Unmarked:
    """The state in marked ``data``. Each iteration reads that again."""

    def __init__(self, data: Iterable[bytes]) -> None:
        self._data = data

    def __iter__(self) -> Iterator[bytes]:
        head, rest = _split(self._data)
        yield from filter(None, chain([head.removeprefix(_MARK)], rest))


def _split(data: Iterable[bytes]) -> tuple[bytes, Iterator[bytes]]:
    """Return the pieces that hold the mark, joined, and the others."""
    pieces, head = iter(data), b""
    while len(head) < len(_MARK) and (piece := next(pieces, None)) is not None:
        head += piece
    return head, pieces
