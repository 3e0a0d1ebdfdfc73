"""An index from transaction ID to participating actors, for two-phase commit status queries."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from orbit_net._cluster.transactions.transaction_id import TransactionId
    from orbit_net.model import AddressableReference


class ActorIndex:
    """Indexes ``(actor, transaction)`` pairs by the transaction's UUID string, which is cheap to hash."""

    __slots__ = ("_names",)

    def __init__(self) -> None:
        self._names: dict[str, list[tuple[AddressableReference, TransactionId]]] = {}

    def __len__(self) -> int:
        return len(self._names)

    def add(self, name: tuple[AddressableReference, TransactionId]) -> None:
        """Add a pair that is not in the index."""
        self._names.setdefault(name[1].id, []).append(name)

    def remove(self, name: tuple[AddressableReference, TransactionId]) -> None:
        """Remove a pair that is in the index."""
        # The oldest pair is evicted first, so it is at the front of the list.
        names = self._names[name[1].id]
        names.remove(name)
        if not names:
            del self._names[name[1].id]

    def find(self, transaction_id: TransactionId) -> list[AddressableReference]:
        """Return the actors of a transaction."""
        # A peer can reuse another transaction's UUID, so compare the whole ID.
        return [actor for actor, known in self._names.get(transaction_id.id, ()) if known == transaction_id]

    def __repr__(self) -> str:
        return f"<ActorIndex of {len(self._names)} transactions>"
