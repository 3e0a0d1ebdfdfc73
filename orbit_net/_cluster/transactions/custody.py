"""Hooks by which a cluster node guards, exports and imports the two-phase commit state of a :class:`TransactionNode`.

The hooks are in a separate class, :class:`Custody`, so that they stay out of the public API. That class therefore
accesses private members of the node's coordinator and participants.
"""

# ruff: noqa: SLF001

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from orbit_net._cluster.transactions.core.records import Stored
    from orbit_net._cluster.transactions.node import TransactionNode
    from orbit_net._cluster.transactions.participants import Admission


class Custody:
    """Puts the state of ``node`` under the control of ``admission``."""

    def __init__(self, node: TransactionNode, admission: Admission) -> None:
        self._participants = node.participants
        self._core = node.participants._core
        node.participants._admission = admission
        node.coordinator._before_begin = admission.wait_resumed
        self._core._admit = admission.check_vote

    @property
    def log_id(self) -> int | None:
        """The ID of the open vote log; None for a log in memory."""
        return getattr(self._participants._log, "log_id", None)

    @property
    def used(self) -> bool:
        """Whether any actor has a committed state."""
        return bool(self._core._states)

    async def export(self) -> Stored:
        """Return the committed states and the history of this moment, once they are durable."""
        stored = self._core._export()
        await self._participants._driver.sync()
        return stored

    async def add(self, stored: Stored) -> None:
        """Add states and history durably. Raises :class:`StorageError`."""
        effects: Any = self._core._import(stored)  # the built-in logs accept checkpoint records anywhere
        self._participants._driver.do(effects)
        await self._participants._driver.sync()
