"""Reads the backup of a Raft group for its figures, or for a restore into a group, without keeping its states."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._actors.replicated.rows import RECORD
from orbit_net._actors.state.store import SCHEMAS, is_actor
from orbit_net._operations.backup.embedded import EmbeddedBackup, GroupParts
from orbit_net._transports.group.state import SystemState
from orbit_net._transports.group.tokens import TOKEN_ROW
from orbit_net._transports.transactions.replicated.rows import STATE, TYPE

if TYPE_CHECKING:
    from collections.abc import Iterable

    from orbit_net._operations.backup.file import BackupFile


class _Outline:
    """Counts the states and the keys of a group, and keeps the rows that describe it."""

    def __init__(self) -> None:
        self.system = SystemState()
        self.states = 0
        self.keys = 0

    def add_rows(self, rows: Iterable[tuple[str, str]]) -> None:
        for row, text in rows:
            if row == TOKEN_ROW or row.startswith((TYPE, RECORD + SCHEMAS)):
                self.system.table[row] = text
            elif row.startswith(STATE) or (row.startswith(RECORD) and is_actor(row.removeprefix(RECORD))):
                self.states += 1

    def add_receipt(self, *fields: object) -> None:
        self.keys += 1


def collect_embedded(file: BackupFile) -> EmbeddedBackup:
    """Read an open file of ``EmbeddedNode`` instances. Raises :class:`DecodeError`."""
    parts = GroupParts(file.parts or ())
    outline = _Outline()
    parts.read(outline.add_rows, outline.add_receipt)
    return EmbeddedBackup(
        file.checksum, parts.sections, parts.raft, file.snapshot, outline.system, outline.states, outline.keys
    )
