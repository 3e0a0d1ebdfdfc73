"""Chooses which of several failed Prepares is reported as the reason for an abort.

The first that the core gets decides, also whether the transaction is retried. That is the first in the caller's order,
unless it hides a deliberate refusal. A refusal never overtakes:

- the failure of an actor that was read, because the refused operations may rest on a stale read;
- a final failure, if the refusal is retryable, because no retry could commit.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit_net._transports.transactions.core.messages import Vote, VoteKind
from orbit_net._transports.transactions.core.read import is_read
from orbit_net._transports.transactions.core.refusals import refusal_in
from orbit_net._transports.transactions.transaction_id import as_text

if TYPE_CHECKING:
    from collections.abc import Iterable

    from orbit_net._transports.transactions.core.messages import TransactionOperation, TransactionVote
    from orbit_net._transports.transactions.transport import BroadcastResult, Delivery
    from orbit_net.errors import OrbitError
    from orbit_net.model import AddressableReference

_NO: Final = VoteKind.NO  # hot path: an enum's members are slow to look up


def has_failure(result: BroadcastResult) -> bool:
    """Return whether any response to a Prepare is an error or a no vote."""
    # Hot path: a generator would cost a call for each response.
    for delivery in result.deliveries.values():
        reply = delivery.reply
        if delivery.error is not None or (isinstance(reply, Vote) and reply.vote.kind is _NO):
            return True
    return False


def by_precedence(
    result: BroadcastResult, operations: Iterable[TransactionOperation]
) -> list[tuple[AddressableReference, Delivery]]:
    """Return the responses to a Prepare in their order, with the first refusal ahead of the failures it overtakes."""
    read = {as_text(operation.target_actor) for operation in operations if is_read(operation)}
    responses = list(result.deliveries.items())
    failures = [
        (index, failure)
        for index, (_, delivery) in enumerate(responses)
        if (failure := _failure_of(delivery)) is not None
    ]
    for index, failure in failures:
        if refusal_in(failure) is not None:
            first_index, first = failures[0]
            if first.retryable or not failure.retryable:
                responses.insert(first_index, responses.pop(index))
            break
        if as_text(responses[index][0]) in read:
            break
    return responses


def _failure_of(delivery: Delivery) -> TransactionVote | OrbitError | None:
    if isinstance(delivery.reply, Vote) and delivery.reply.vote.kind is _NO:
        return delivery.reply.vote
    return delivery.error
