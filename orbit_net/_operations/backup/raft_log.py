"""Writes the Raft log of a restored node."""

from __future__ import annotations

from contextlib import closing
from typing import TYPE_CHECKING

from orbit_net.raft import DurableStorage, HardState

if TYPE_CHECKING:
    from pathlib import Path

    from orbit_net.model import NodeId
    from orbit_net.raft import Snapshot


def write_restored_log(folder: Path, node: NodeId, snapshot: Snapshot) -> None:
    """Write a log that has only ``snapshot``. Blocks, and raises :class:`StorageError`.

    Each restore of one file gives the same cluster ID, so other voters may have continued from an earlier one. The node
    is therefore a newcomer, as after a lost disk: it follows such a voter, and elects no leader without them all.
    """
    state = HardState(snapshot.term, newcomer=len(snapshot.membership.voters) > 1)
    with closing(DurableStorage(folder)) as storage:
        storage.load()
        storage.check_owner(str(node), is_empty=True, is_member=True)
        storage.persist(state, snapshot, ())
