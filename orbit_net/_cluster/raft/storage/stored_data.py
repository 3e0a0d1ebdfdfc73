"""The data of a snapshot that stays on disk, until the storage's next snapshot deletes it."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterator

    from orbit_net._cluster.raft.core.messages import Snapshot
    from orbit_net._cluster.wal import StoredCheckpoint


class StoredData:
    """The records of a checkpoint after its header."""

    def __init__(self, checkpoint: StoredCheckpoint) -> None:
        self.checkpoint = checkpoint

    def __iter__(self) -> Iterator[bytes]:
        pieces = iter(self.checkpoint)
        next(pieces)
        yield from pieces

    def __repr__(self) -> str:
        return f"<the data in {self.checkpoint!r}>"


def kept_open(snapshot: Snapshot) -> Snapshot:
    """Return a snapshot whose data outlives its file. Raises :class:`StorageError` if that is already deleted."""
    if isinstance(snapshot.data, StoredData):
        return replace(snapshot, data=StoredData(snapshot.data.checkpoint.kept_open()))
    return snapshot
