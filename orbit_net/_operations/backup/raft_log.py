"""Writes the Raft log of a restored node."""

from __future__ import annotations

from contextlib import closing
from itertools import chain
from typing import TYPE_CHECKING

from orbit_net._rpc.codec.steps import drain
from orbit_net._transports.group.section import PieceReader, frames_of, read_frames, section_with
from orbit_net._transports.group.tokens import TOKEN_ROW, bumped_token
from orbit_net.raft import DurableStorage, HardState

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping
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
    """Return a snapshot's data, in which the next token of a lock is above those that were issued since.

    ``data`` is read twice, and only one frame of it is in memory at a time.
    """
    token: dict[str, str] = {}

    def keep_token(rows: Iterable[tuple[str, str]]) -> None:
        token.update(each for each in rows if each[0] == TOKEN_ROW)

    rest = drain(read_frames(PieceReader(data), keep_token, lambda *receipt: None))
    writes = bumped_token(token, bump)
    if not writes:
        return data
    return chain(section_with(_frames_after(data, writes), has_machine=rest is not None), rest or ())


def _frames_after(data: Iterable[bytes], writes: Mapping[str, str]) -> Iterator[bytes]:
    """Yield the frames of a snapshot's section, with other values for some of its rows."""
    rows: dict[str, str] = {}
    receipts: dict[str, tuple[str, float, int, str]] = {}

    def add_receipt(name: str, fingerprint: str, expires: float, index: int, result: str) -> None:
        receipts[name] = (fingerprint, expires, index, result)

    for _ in read_frames(PieceReader(data), rows.update, add_receipt):
        yield from frames_of({row: writes.get(row, text) for row, text in rows.items()}, receipts)
        rows.clear()
        receipts.clear()
