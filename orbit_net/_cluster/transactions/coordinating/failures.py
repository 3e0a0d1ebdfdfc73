"""Chooses which of several failed Prepares is reported as the reason for an abort.

The first that the core gets decides, also whether the transaction is retried. So the order must not be the caller's.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit_net._cluster.transactions.core.messages import Vote, VoteKind
from orbit_net._cluster.transactions.core.refusals import is_outage, refusal_in
from orbit_net.errors import OrbitTimeout, TransactionRefused

if TYPE_CHECKING:
    from orbit_net._cluster.transactions.transport import BroadcastResult, Delivery
    from orbit_net.model import AddressableReference

_NO: Final = VoteKind.NO  # hot path: an enum's members are slow to look up


def has_failure(result: BroadcastResult) -> bool:
    """Return whether any response to a Prepare is an error or a no vote."""
    # Hot path: a generator would cost a call for each response.
    for delivery in result.deliveries.values():
        reply = delivery.reply
        if delivery.error is not None or (type(reply) is Vote and reply.vote.kind is _NO):
            return True
    return False


def by_precedence(result: BroadcastResult) -> list[tuple[AddressableReference, Delivery]]:
    """Return the responses to a Prepare: those that cause no abort, and then the failures that tell the caller most.

    A final failure precedes one that is worth a retry. Among either, a deliberate refusal is first, and an outage last.
    """
    return sorted(result.deliveries.items(), key=lambda item: _rank(item[1]))


def _rank(delivery: Delivery) -> tuple[int, ...]:
    if isinstance(delivery.reply, Vote):
        vote = delivery.reply.vote
        if vote.kind is not _NO:
            return ()
        return vote.retryable, refusal_in(vote) is None, is_outage(vote)
    error = delivery.error
    if error is None:
        return ()
    is_silent = isinstance(error, OrbitTimeout)  # it says nothing about its actor, whether or not it is retryable
    return error.retryable or is_silent, refusal_in(error) is None, not isinstance(error, TransactionRefused)
