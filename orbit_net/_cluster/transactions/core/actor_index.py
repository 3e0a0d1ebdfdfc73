"""The actors of a transaction, found by its id: anybody may ask how a transaction stands."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from orbit_net._cluster.transactions.transaction_id import TransactionId
    from orbit_net.model import AddressableReference


class ActorIndex:
    """The names of a history by the text of their transactions, whose hash costs nothing."""

    __slots__ = ("_names",)

    def __init__(self) -> None:
        self._names: dict[str, list[tuple[AddressableReference, TransactionId]]] = {}

    def __len__(self) -> int:
        return len(self._names)

    def add(self, name: tuple[AddressableReference, TransactionId]) -> None:
        """Take in a name that is not there."""
        self._names.setdefault(name[1].id, []).append(name)

    def remove(self, name: tuple[AddressableReference, TransactionId]) -> None:
        """Forget a name that is there."""
        # What is forgotten is the oldest, so it is found at the beginning.
        names = self._names[name[1].id]
        names.remove(name)
        if not names:
            del self._names[name[1].id]

    def find(self, transaction_id: TransactionId) -> list[AddressableReference]:
        """Return the actors of a transaction."""
        # Anybody may give his transaction the text of another one.
        return [actor for actor, known in self._names.get(transaction_id.id, ()) if known == transaction_id]

    def __repr__(self) -> str:
        return f"<ActorIndex of {len(self._names)} transactions>"
