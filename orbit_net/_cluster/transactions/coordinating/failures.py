"""Chooses which of several failed Prepares is reported as the reason for an abort.

The first that the core gets decides, also whether the transaction is retried. So the caller's order counts only
among failures of one rank, as when a participant refuses "not yet" and the next refuses for good until then.
"""

from __future__ import annotations

from enum import IntEnum, auto
from typing import TYPE_CHECKING, Final

from orbit_net._cluster.transactions.core.messages import Vote, VoteKind
from orbit_net._cluster.transactions.core.read import is_read
from orbit_net._cluster.transactions.core.refusals import is_outage, refusal_in
from orbit_net._cluster.transactions.transaction_id import as_text
from orbit_net.errors import OrbitTimeout, TransactionRefused

if TYPE_CHECKING:
    from collections.abc import Iterable

    from orbit_net._cluster.transactions.core.messages import TransactionOperation, TransactionVote
    from orbit_net._cluster.transactions.transport import BroadcastResult, Delivery
    from orbit_net.errors import OrbitError
    from orbit_net.model import AddressableReference

_NO: Final = VoteKind.NO  # hot path: an enum's members are slow to look up


class _Rank(IntEnum):
    NO_FAILURE = auto()
    UNCONFIRMED_READ = auto()
    """The operations may rest on a stale read, so another actor's refusal of them proves nothing."""
    REFUSAL = auto()
    FINAL = auto()
    CONFLICT = auto()
    OUTAGE = auto()


def has_failure(result: BroadcastResult) -> bool:
    """Return whether any response to a Prepare is an error or a no vote."""
    # Hot path: a generator would cost a call for each response.
    for delivery in result.deliveries.values():
        reply = delivery.reply
        if delivery.error is not None or (type(reply) is Vote and reply.vote.kind is _NO):
            return True
    return False


def by_precedence(
    result: BroadcastResult, operations: Iterable[TransactionOperation]
) -> list[tuple[AddressableReference, Delivery]]:
    """Return the responses to a Prepare: those that cause no abort, and then the failures by their rank."""
    read = {as_text(operation.target_actor) for operation in operations if is_read(operation)}
    return sorted(result.deliveries.items(), key=lambda item: _rank(item[1], was_read=as_text(item[0]) in read))


def _rank(delivery: Delivery, *, was_read: bool) -> _Rank:
    failure: TransactionVote | OrbitError
    if isinstance(delivery.reply, Vote) and delivery.reply.vote.kind is _NO:
        failure = delivery.reply.vote
        may_pass, is_down = failure.retryable, is_outage(failure)
    elif delivery.error is not None:
        failure = delivery.error
        is_silent = isinstance(failure, OrbitTimeout)  # it says nothing about its actor, even if it is not retryable
        may_pass, is_down = failure.retryable or is_silent, not isinstance(failure, TransactionRefused)
    else:
        return _Rank.NO_FAILURE
    if was_read and failure.retryable:
        return _Rank.UNCONFIRMED_READ
    if refusal_in(failure) is not None:
        return _Rank.REFUSAL
    if not may_pass:
        return _Rank.FINAL
    return _Rank.OUTAGE if is_down else _Rank.CONFLICT
