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
        self._checkpoint = checkpoint

    def __iter__(self) -> Iterator[bytes]:
        pieces = iter(self._checkpoint)
        next(pieces)
        yield from pieces

    def __repr__(self) -> str:
        return f"<the data in {self._checkpoint!r}>"


def loaded(snapshot: Snapshot) -> Snapshot:
    """Return a snapshot whose data no storage can delete. Raises :class:`StorageError` if one has already."""
    if isinstance(snapshot.data, StoredData):
        return replace(snapshot, data=tuple(snapshot.data))
    return snapshot
