"""The interface by which a node suspends two-phase commit until it has verified that its vote log was not lost."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from orbit_net._cluster.transactions.transaction_id import TransactionId
    from orbit_net.model import AddressableReference


class Admission(Protocol):
    """Decides whether a node may use its vote log. The ``check`` methods raise :class:`TransactionRefused`."""

    @property
    def verified(self) -> bool:
        """Whether the log is known to be the one that the cluster expects on this node."""

    async def wait_verified(self) -> None:
        """Wait a limited time for a verification that is in progress."""

    async def wait_resumed(self) -> None:
        """Wait until a transaction may begin. Always a checkpoint."""

    def check_log(self) -> None:
        """Check that a state which the log lacks is an initial state."""

    def check_read(self, actor: AddressableReference) -> None:
        """Check that the actor's state may be read here."""

    def check_vote(self, actor: AddressableReference, transaction_id: TransactionId) -> None:
        """Check that the actor may vote here."""
