"""The output of the two-phase commit state machines: records to persist and messages to send, in order."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Generic, TypeVar

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit_net._transports.transactions.core.messages import TransactionMessage, TransactionState
    from orbit_net._transports.transactions.transaction_id import TransactionId
    from orbit_net.model import AddressableReference, NodeId


Record = TypeVar("Record")


# Hot path: a transaction builds about twenty of these values, and frozen ones would take four times as long.
@dataclass(slots=True)
class Outgoing:
    """A message to the actors ``targets``, or without them to the coordinator on ``node``.

    With ``targets``, ``node`` is their known location, if any.
    """

    message: TransactionMessage
    targets: tuple[AddressableReference, ...] = ()
    node: NodeId | None = None


@dataclass(slots=True)
class News:
    """A notification that a transaction is decided, or with ``final`` that it is complete.

    ``retryable`` marks an abort after which another attempt may succeed. ``states`` has the states read, as JSON.
    """

    transaction_id: TransactionId
    state: TransactionState
    final: bool
    retryable: bool = False
    states: Mapping[AddressableReference, str] = field(default_factory=dict)


@dataclass(slots=True)
class Effects(Generic[Record]):
    """Work for the driver: send ``now``; persist ``records``; then send ``after`` and publish ``news``.

    Records are persisted in the order in which the core returned them. Effects without records also wait until the
    earlier records are durable. So the core can continue as if its records were durable already. ``lazy`` records keep
    their order but may be written a little later; losing one costs only a query or a resend.
    """

    now: tuple[Outgoing, ...] = ()
    records: tuple[Record, ...] = ()
    after: tuple[Outgoing, ...] = ()
    news: tuple[News, ...] = ()
    lazy: tuple[Record, ...] = ()

    def then(self, other: Effects[Record]) -> Effects[Record]:
        """Combine these effects with the next ones, keeping the order of their records."""
        records, lazy = self.records, self.lazy + other.lazy
        if other.records:
            records, lazy = (*records, *self.lazy, *other.records), other.lazy
        return Effects(self.now + other.now, records, self.after + other.after, self.news + other.news, lazy)
