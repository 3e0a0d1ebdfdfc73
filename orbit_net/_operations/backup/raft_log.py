"""Writes the Raft log of a restored node."""

from __future__ import annotations

from contextlib import closing
from itertools import chain
from typing import TYPE_CHECKING

from orbit_net._rpc.codec.steps import drain
from orbit_net._transports.group.section import read_section, section_of
from orbit_net._transports.group.tokens import bumped_token
from orbit_net.raft import DurableStorage, HardState

if TYPE_CHECKING:
    from collections.abc import Iterable
    from pathlib import Path

    from orbit_net.model import NodeId
    from orbit_net.raft import Snapshot


def write_restored_log(folder: Path, node: NodeId, snapshot: Snapshot) -> None:
    """Write a log that has only ``snapshot``. Blocks, and raises :class:`StorageError`.

    Each restore of one file starts with the same cluster ID, and other voters may have continued from an earlier one.
    The node is therefore a newcomer, as after a lost disk: it elects no leader without them all. That leader replaces
    the ID.
    """
    state = HardState(snapshot.term, newcomer=len(snapshot.membership.voters) > 1)
    with closing(DurableStorage(folder)) as storage:
        storage.load()
        storage.check_owner(str(node), is_empty=True, is_member=True)
        storage.persist(state, snapshot, ())


def with_bumped_token(data: Iterable[bytes], bump: int) -> Iterable[bytes]:
    """Return a snapshot's data, in which the next token of a lock is above those that were issued since."""
    system, rest = drain(read_section(data))
    system.table.update(bumped_token(system.table, bump))
    return chain(section_of(system, has_machine=rest is not None), rest or ())
