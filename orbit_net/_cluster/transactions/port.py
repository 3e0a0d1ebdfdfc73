"""The interface by which the gRPC transaction service calls the local two-phase commit coordinator."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from orbit_net._cluster.transactions.core.messages import Acknowledge, TransactionState, Vote
    from orbit_net._cluster.transactions.report import Report
    from orbit_net._cluster.transactions.transaction_id import TransactionId
    from orbit_net.model import NodeId


class CoordinatorPort(Protocol):
    """The coordinator methods that the transaction service calls."""

    @property
    def serving(self) -> bool:
        """Whether the log has been recovered and has not failed."""

    async def receive(self, message: Vote | Acknowledge, sender: NodeId) -> None:
        """Process a vote or acknowledgement from the node ``sender``. Raises :class:`OrbitError`."""

    async def get_transaction_state(self, transaction_id: TransactionId) -> TransactionState:
        """Return the durable state of a transaction. Raises :class:`OrbitError`."""

    def report(self, transaction_id: TransactionId) -> Report | None:
        """Return the state and participants of a transaction, or None."""
