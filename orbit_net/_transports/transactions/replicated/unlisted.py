"""Finds the actor types that have states in the Raft group, and that a member's program does not list."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import anyio.lowlevel

from orbit_net._transports.transactions.replicated.rows import STATE, state_row, type_of_state

if TYPE_CHECKING:
    from collections.abc import Collection

    from orbit_net._transports.common.replication import Group

_ROWS_PER_TURN: Final = 10_000
"""Rows that are examined between two checkpoints, in about 2 ms."""


class UnlistedTypes:
    """The types with states in the table of ``group``, other than the ``listed`` ones.

    The table has no index by type. So a search passes over all rows, and keeps one row of each type as its evidence.
    """

    def __init__(self, group: Group, listed: Collection[str]) -> None:
        self._group = group
        self._listed = listed
        self._evidence: dict[str, str] = {}

    @property
    def found(self) -> list[str]:
        """The types from the last search whose evidence still exists, sorted."""
        return sorted(actor_type for actor_type, row in self._evidence.items() if row in self._group.table)

    async def search(self) -> None:
        """Update :attr:`found` from this member's replica."""
        rows = list(self._group.table)
        evidence: dict[str, str] = {}
        known = tuple(state_row(actor_type, "") for actor_type in self._listed)
        for start in range(0, len(rows), _ROWS_PER_TURN):
            if start:
                await anyio.lowlevel.checkpoint()
            for row in rows[start : start + _ROWS_PER_TURN]:
                if not row.startswith(known) and row.startswith(STATE):
                    actor_type = type_of_state(row)
                    evidence[actor_type] = row
                    known += (state_row(actor_type, ""),)
        self._evidence = evidence
