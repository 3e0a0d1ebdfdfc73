"""Snapshots that come from other nodes: one at a time, and on the disk while they do."""

from __future__ import annotations

import logging
from contextlib import contextmanager
from tempfile import SpooledTemporaryFile
from threading import Lock
from typing import TYPE_CHECKING, Final
from weakref import finalize

import anyio
from anyio import to_thread
from grpclib.const import Status
from grpclib.exceptions import GRPCError

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Iterator
    from pathlib import Path

    from orbit_net.proto.orbit.consensus import SnapshotChunkProto


_log: Final = logging.getLogger("orbit_net.raft")

_IN_MEMORY: Final = 1_048_576
"""Bytes that need no file: most states are that small."""
_PIECE: Final = 262_144
_SILENCE: Final = 10.0
"""Seconds without a piece, after which the sender is taken for lost: another leader may have a snapshot to send."""


class ReceivedState:
    """The bytes of a snapshot: a file that has no name, in ``directory``, and is gone with this object or its process.

    Each iteration begins anew, in any thread.
    """

    def __init__(self, directory: Path | None) -> None:
        self.size = 0
        place = None if directory is None else str(directory)
        self._file: SpooledTemporaryFile[bytes] = SpooledTemporaryFile(_IN_MEMORY, dir=place)  # noqa: SIM115
        self._lock = Lock()
        self.close = finalize(self, self._file.close)
        """Give the room back; it is done by itself when nobody has the object any more."""

    def write(self, piece: bytes) -> None:
        """Add a piece; everything is written before anything is read. May block."""
        self._file.write(piece)
        self.size += len(piece)

    def __iter__(self) -> Iterator[bytes]:
        for start in range(0, self.size, _PIECE):
            with self._lock:  # the storage and the state machine read at the same time
                self._file.seek(start)
                piece = self._file.read(_PIECE)
            yield piece

    def __repr__(self) -> str:
        return f"<ReceivedState of {self.size} bytes>"


class SnapshotIntake:
    """Takes in snapshots of up to ``limit`` bytes; ``directory`` is where there is room for them."""

    def __init__(self, limit: int, directory: Path | None) -> None:
        self._limit = limit
        self._directory = directory
        self._busy = False

    @contextmanager
    def turn(self) -> Iterator[None]:
        """Keep others out meanwhile: they get RESOURCE_EXHAUSTED, and come again."""
        if self._busy:
            raise GRPCError(Status.RESOURCE_EXHAUSTED, "another snapshot is being taken in")
        self._busy = True
        try:
            yield
        finally:
            self._busy = False

    async def take(
        self, chunk: SnapshotChunkProto | None, chunks: AsyncIterator[SnapshotChunkProto], wanted: Callable[[], bool]
    ) -> ReceivedState:
        """Return the state that begins with ``chunk``, or a part of it as soon as it is not ``wanted`` any more.

        Raises :class:`GRPCError` for one that is too large, or whose sender falls silent; nothing is left of it then.
        """
        state = ReceivedState(self._directory)
        try:
            while chunk is not None and wanted():
                if state.size + len(chunk.data) > self._limit:
                    text = f"a snapshot is above {self._limit} bytes (raft.max_snapshot)"
                    raise GRPCError(Status.RESOURCE_EXHAUSTED, text)
                await to_thread.run_sync(state.write, chunk.data)
                chunk = await _next(chunks)
        except OSError as error:
            state.close()
            _log.warning("there is no room for a snapshot after %d bytes: %s", state.size, error)
            raise GRPCError(Status.RESOURCE_EXHAUSTED, "there is no room for the snapshot") from error
        except BaseException:
            state.close()
            raise
        return state

    def __repr__(self) -> str:
        return f"<SnapshotIntake {'busy' if self._busy else 'idle'}>"


async def _next(chunks: AsyncIterator[SnapshotChunkProto]) -> SnapshotChunkProto | None:
    try:
        with anyio.fail_after(_SILENCE):
            return await anext(chunks, None)
    except TimeoutError as error:
        raise GRPCError(Status.DEADLINE_EXCEEDED, f"no piece of the snapshot came for {_SILENCE:g} s") from error
