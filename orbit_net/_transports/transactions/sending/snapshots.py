"""Requests a snapshot of one node's actors on the batching stream."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._base.aio.backend import LoneSignal, current_backend
from orbit_net._base.strict_json import read_json
from orbit_net._transports.transactions.convert import TargetConverter, TransactionMessageConverter
from orbit_net._transports.transactions.core.messages import Read
from orbit_net._transports.transactions.sending.batch_client import size_of_targets
from orbit_net.proto.orbit.transactions import ExchangeRequestProto

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._transports.transactions.sending.batch_client import Exchange
    from orbit_net._transports.transactions.transaction_id import TransactionId
    from orbit_net.errors import OrbitError
    from orbit_net.model import AddressableReference
    from orbit_net.proto.orbit.transactions import ExchangeAnswerProto


class _PendingSnapshot:
    """A snapshot request in flight. It ends without ``states`` if it is declined or fails."""

    __slots__ = ("deadline", "ended", "states")

    def __init__(self, deadline: float) -> None:
        self.deadline = deadline
        self.ended = LoneSignal()
        self.states: Sequence[str] = ()

    def take(self, answer: ExchangeAnswerProto | None) -> None:
        if answer is not None:
            self.states = answer.states
        self.ended.set()

    def fail(self, error: OrbitError) -> None:
        self.ended.set()


async def request_snapshot(
    exchange: Exchange, identity: TransactionId, actors: Sequence[AddressableReference], timeout: float
) -> dict[AddressableReference, str] | None:
    """Return the actors' states as JSON, or None if the node does not send them within ``timeout`` seconds.

    ``identity`` only authorizes the request. The node keeps nothing of it, so the caller may be cancelled at any time.
    """
    targets = list(map(TargetConverter.to_proto, actors))
    size = size_of_targets(targets)
    if size > exchange.largest:
        return None
    message = TransactionMessageConverter.to_proto(Read(identity))
    request = ExchangeRequestProto(message=message, targets=targets, snapshot_limit=exchange.largest)
    pending = _PendingSnapshot(current_backend().clock() + timeout)
    exchange.ask(request, size, pending)
    await pending.ended.wait()
    try:
        for state in pending.states:
            read_json(state)
        return dict(zip(actors, pending.states, strict=True))
    except ValueError:  # there are no states, or they are not what was requested
        return None
