"""The order in which the transactions of one coordinator come to the actors that they share."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from orbit_net._cluster.transactions.transaction_id import TransactionId
    from orbit_net.model import AddressableReference


class ActorQueues:
    """A queue for each actor. A transaction whose turn it is stands first in all of its queues.

    A takes x and y, B takes y and z: they enter all of their queues at one stroke, so what is before another in one
    queue is before it in each, and nobody waits in a circle.
    """

    def __init__(self) -> None:
        self._queues: dict[AddressableReference, dict[TransactionId, None]] = {}
        self._behind: dict[TransactionId, int] = {}
        """In how many of its queues a transaction is not the first."""

    def enter(self, transaction_id: TransactionId, actors: Iterable[AddressableReference]) -> bool:
        """Enter the queues of some actors; return whether it is the first in all of them."""
        behind = 0
        for actor in actors:
            queue = self._queues.setdefault(actor, {})
            behind += bool(queue)
            queue[transaction_id] = None
        if behind:
            self._behind[transaction_id] = behind
        return not behind

    def leave(self, transaction_id: TransactionId, actors: Iterable[AddressableReference]) -> Iterator[TransactionId]:
        """Leave some queues, if it is in them, and yield the transactions whose turn it is now."""
        self._behind.pop(transaction_id, None)
        for actor in actors:
            queue = self._queues.get(actor, {})
            if transaction_id not in queue:
                continue
            was_first = next(iter(queue)) == transaction_id
            del queue[transaction_id]
            if not queue:
                del self._queues[actor]
            elif was_first:
                first = next(iter(queue))
                self._behind[first] -= 1
                if not self._behind[first]:
                    del self._behind[first]
                    yield first

    def __repr__(self) -> str:
        return f"<ActorQueues of {len(self._queues)}, {len(self._behind)} waiting>"
