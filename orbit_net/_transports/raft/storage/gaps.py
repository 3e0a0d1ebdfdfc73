"""The check that the entries of a loaded Raft log continue its snapshot."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net.errors import StorageCorrupted

if TYPE_CHECKING:
    from orbit_net._transports.raft.storage.memory import Recovered


def check_no_gap(stored: Recovered, *, where: object, advice: str) -> None:
    """Raise :class:`StorageCorrupted` if entries are missing between the snapshot and the first entry.

    Its message names the storage ``where``, and ends with ``advice``. Its cause has the message without the advice.
    """
    if not stored.entries:
        return
    covered, first = stored.snapshot.index, stored.entries[0].index
    if first > covered + 1:
        damage = StorageCorrupted(
            f"the Raft log in {where} has a gap: its snapshot ends at index {covered}, and its entries start at {first}"
        )
        raise StorageCorrupted(f"{damage}. {advice}") from damage
