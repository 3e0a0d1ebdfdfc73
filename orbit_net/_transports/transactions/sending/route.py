"""The one interface through which a coordinator sends, whatever its sender is.

The messenger of a :class:`GrpcTransactionMessageSender` chooses between its batching stream and Orbit-RS's unary calls,
and knows which nodes are down. Any other sender gets each message through its ``broadcast_message``.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from orbit_net._transports.transactions.core.messages import Vote
from orbit_net._transports.transactions.core.refusals import is_outage
from orbit_net._transports.transactions.sending.grpc_transport import GrpcTransactionMessageSender, messenger_of
from orbit_net._transports.transactions.sending.outages import is_unreachable
from orbit_net._transports.transactions.transport import BroadcastResult, check_result
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from orbit_net._transports.transactions.core.effects import Outgoing
    from orbit_net._transports.transactions.sending.batch_client import Exchange
    from orbit_net._transports.transactions.sending.outages import Obstacle
    from orbit_net._transports.transactions.transaction_id import TransactionId
    from orbit_net._transports.transactions.transport import Cancellable, TransactionMessageSender
    from orbit_net.model import AddressableReference, NodeId

_REQUEST_TIMEOUT: Final = 30.0
"""The default ``request_timeout``, which is assumed for a program's own sender."""


class Route:
    """Sends a coordinator's messages with ``sender``, and reports what it knows of them."""

    def __init__(self, sender: TransactionMessageSender) -> None:
        self.sender = sender
        self._messenger = messenger_of(sender)
        if self._messenger and type(sender).broadcast_message is not GrpcTransactionMessageSender.broadcast_message:
            raise ConfigurationError(
                f"a coordinator would not call {type(sender).__name__}.broadcast_message: in place of a subclass, give "
                "it a sender of your own that wraps the GrpcTransactionMessageSender"
            )

    @property
    def request_timeout(self) -> float:
        """The longest timeout for one message."""
        return _REQUEST_TIMEOUT if self._messenger is None else self._messenger.pool.config.request_timeout

    def posting(
        self, outgoing: Outgoing, targets: list[AddressableReference], timeout: float
    ) -> Callable[[Callable[[BroadcastResult | None], None]], Cancellable | None] | None:
        """Return a function that sends without a task and calls back with the result, or None if it needs one."""
        if self._messenger is None:
            return None
        return partial(self._messenger.post, targets, outgoing.message, node=outgoing.node, timeout=timeout)

    async def broadcast(
        self, outgoing: Outgoing, targets: list[AddressableReference], timeout: float
    ) -> BroadcastResult:
        """Send a message, and return the result. A program's sender may raise anything."""
        if self._messenger is not None:
            return await self._messenger.broadcast(targets, outgoing.message, outgoing.node, timeout, may_batch=True)
        result = await self.sender.broadcast_message(targets, outgoing.message, node=outgoing.node, timeout=timeout)
        check_result(result)
        return result

    def sole_host(self, actors: Iterable[AddressableReference]) -> tuple[NodeId, Exchange] | None:
        """Return the one node of some actors and the stream to it, or None if messages need another route."""
        return None if self._messenger is None else self._messenger.sole_host(actors)

    def partial_result(self, transaction_id: TransactionId) -> BroadcastResult:
        """Return the responses so far to a Prepare in flight. A program's own sender reports none."""
        return BroadcastResult({}) if self._messenger is None else self._messenger.responses_so_far(transaction_id)

    def node_of(self, transaction_id: TransactionId, actor: AddressableReference) -> NodeId | None:
        """Return the node to which an actor's Prepare was sent, if that is known."""
        return None if self._messenger is None else self._messenger.node_of(transaction_id, actor)

    def record_outages(self, transaction_id: TransactionId, result: BroadcastResult) -> None:
        """Record the nodes and databases that were down for a Prepare; see :mod:`.outages`."""
        if self._messenger is None:
            return
        for actor, delivery in result.deliveries.items():
            if isinstance(delivery.reply, Vote) and is_outage(delivery.reply.vote):
                self._messenger.outages.record(self._messenger.node_of(transaction_id, actor), actor.addressable_type)
            elif delivery.error is not None and is_unreachable(delivery.error):
                self._messenger.outages.record(self._messenger.node_of(transaction_id, actor))

    async def find_outage(
        self, transaction_id: TransactionId, actors: Sequence[AddressableReference]
    ) -> Obstacle | None:
        """Return why a Prepare for one of the actors would fail, or None. A program's own sender cannot tell."""
        return None if self._messenger is None else await self._messenger.outages.find(transaction_id, actors)

    def __repr__(self) -> str:
        return f"<Route over {self.sender!r}>"
