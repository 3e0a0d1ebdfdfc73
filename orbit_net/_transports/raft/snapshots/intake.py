"""Reception of Raft snapshots from the leader: one at a time, spooled to a temporary file."""

from __future__ import annotations

import logging
import shutil
from contextlib import contextmanager
from dataclasses import replace
from tempfile import gettempdir
from typing import TYPE_CHECKING, Final

import anyio
from grpclib.const import Status
from grpclib.exceptions import GRPCError

from orbit_net._base.aio.threads import run_to_completion
from orbit_net._transports.raft.snapshots.spool import PIECE, Spool

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Iterator
    from pathlib import Path

    from orbit_net._transports.raft.core.messages import Snapshot
    from orbit_net.proto.orbit.consensus import SnapshotChunkProto


_log: Final = logging.getLogger("orbit_net.raft")

_SILENCE: Final = 10.0
"""Seconds without a chunk after which the transfer is aborted, so that another leader can send its snapshot."""
_DISK_SHARE: Final = 0.45
"""The share of the free space that a snapshot may take by default. It is on disk twice, as the temporary file and in
the storage, and must then leave room for the log."""
_MIN_LIMIT: Final = 1_073_741_824


class _ReportedState:
    """Received snapshot data that calls ``report`` before each piece."""

    def __init__(self, state: Spool, report: Callable[[], None]) -> None:
        self._state = state
        self._report = report

    def __iter__(self) -> Iterator[bytes]:
        for piece in self._state:
            self._report()
            yield piece


def with_progress(snapshot: Snapshot, report: Callable[[], None]) -> Snapshot:
    """Return a snapshot that calls ``report`` as it is read. The data of a program's own transport keeps its type."""
    if not isinstance(snapshot.data, Spool):
        return snapshot
    return replace(snapshot, data=_ReportedState(snapshot.data, report))


class SnapshotIntake:
    """Receives snapshots of up to ``limit`` bytes into temporary files in ``directory``.

    Without a limit, the free space there determines it for each transfer.
    """

    def __init__(self, limit: int | None, directory: Path | None) -> None:
        self._limit = limit
        self._directory = directory
        self._busy = False

    @contextmanager
    def turn(self) -> Iterator[None]:
        """Reserve the intake. A concurrent transfer fails with RESOURCE_EXHAUSTED and is retried by its leader."""
        if self._busy:
            raise GRPCError(Status.RESOURCE_EXHAUSTED, "another snapshot is being received")
        self._busy = True
        try:
            yield
        finally:
            self._busy = False

    async def take(
        self, chunk: SnapshotChunkProto | None, chunks: AsyncIterator[SnapshotChunkProto], wanted: Callable[[], bool]
    ) -> Spool:
        """Receive the snapshot that starts with ``chunk``. Stops early if ``wanted()`` becomes false.

        Raises :class:`GRPCError`, and discards the data, if it is too large or the sender stalls.
        """
        state, unwritten = Spool(self._directory), bytearray()
        try:
            limit = self._limit or _MIN_LIMIT
            while chunk is not None and wanted():
                unwritten += chunk.data
                size = state.size + len(unwritten)
                if size > limit and self._limit is None:
                    limit = max(limit, await run_to_completion(self._disk_limit, state.size))
                if size > limit:
                    text = f"the snapshot exceeds {limit} bytes: free disk space on its receiver, or raise max_snapshot"
                    raise GRPCError(Status.RESOURCE_EXHAUSTED, text)
                chunk = await _next(chunks)
                if chunk is None or len(unwritten) >= PIECE:  # a switch to a thread costs more than a small chunk
                    await run_to_completion(state.write, bytes(unwritten))
                    unwritten.clear()
        except OSError as error:
            state.close()
            _log.warning("failed to write a received snapshot after %d bytes: %s", state.size, error)
            raise GRPCError(Status.RESOURCE_EXHAUSTED, "failed to write the snapshot to disk") from error
        except BaseException:
            state.close()
            raise
        return state

    def _disk_limit(self, written: int) -> int:
        """Return the default limit for a transfer that has already written so many bytes. Blocks."""
        free = shutil.disk_usage(self._directory or gettempdir()).free
        return int(_DISK_SHARE * (free + written))

    def __repr__(self) -> str:
        return f"<SnapshotIntake {'busy' if self._busy else 'idle'}>"


async def _next(chunks: AsyncIterator[SnapshotChunkProto]) -> SnapshotChunkProto | None:
    try:
        with anyio.fail_after(_SILENCE):
            return await anext(chunks, None)
    except TimeoutError as error:
        raise GRPCError(
            Status.DEADLINE_EXCEEDED, f"timed out after {_SILENCE:g} s waiting for a snapshot chunk"
        ) from error
