"""What the service of a node asks of the node's coordinator."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from orbit_net._cluster.transactions.core.messages import Acknowledge, TransactionState, Vote
    from orbit_net._cluster.transactions.report import Report
    from orbit_net._cluster.transactions.transaction_id import TransactionId
    from orbit_net.model import NodeId


class CoordinatorPort(Protocol):
    """What the service asks of the coordinator of its node."""

    @property
    def serving(self) -> bool:
        """Whether it has read its log, and the log works."""

    async def receive(self, message: Vote | Acknowledge, sender: NodeId) -> None:
        """Take what a participant on the node ``sender`` says. Raises :class:`OrbitError`."""

    async def get_transaction_state(self, transaction_id: TransactionId) -> TransactionState:
        """Return how a transaction stands, once that is durable. Raises :class:`OrbitError`."""

    def report(self, transaction_id: TransactionId) -> Report | None:
        """Return what is known of a transaction."""
