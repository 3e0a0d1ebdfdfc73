"""Emits the observer events of transactions. Imported only when there is an observer."""

from __future__ import annotations

import time
from dataclasses import replace
from typing import TYPE_CHECKING

from orbit_net._base.observe.topics import observed
from orbit_net._base.observe.transactions import TransactionPhase
from orbit_net._transports.common.model.message import context_of
from orbit_net._transports.transactions.core.history import ParticipantState
from orbit_net._transports.transactions.core.messages import Acknowledge, Commit, Prepare, Vote, VoteKind
from orbit_net._transports.transactions.transaction_id import as_text

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from orbit_net._transports.transactions.core.messages import Abort, TransactionMessage
    from orbit_net._transports.transactions.core.participant import ParticipantCore
    from orbit_net._transports.transactions.core.transaction import Transaction
    from orbit_net._transports.transactions.transaction_id import TransactionId
    from orbit_net.model import AddressableReference, NodeId


def emit_phase(
    role: str,
    phase: str,
    identity: TransactionId,
    node: NodeId,
    participants: Iterable[AddressableReference] = (),
    outcome: str = "",
) -> None:
    """Emit a ``TransactionPhase`` event."""
    if observed.transactions is not None:
        seconds = max(0.0, time.time() - identity.created_at / 1_000)
        facts = identity, role, phase, str(node), outcome, tuple(participants), seconds, list(identity.context)
        observed.transactions.tell(TransactionPhase(*facts))


def emit_begin(transaction: Transaction, node: NodeId) -> TransactionId:
    """Emit the "begin" phase, and return the transaction's ID with the trace context that observers added."""
    fields: list[tuple[str, str]] = []
    if observed.transactions is not None:
        facts = transaction.id, "coordinator", "begin", str(node), "", (), 0.0, fields
        observed.transactions.tell(TransactionPhase(*facts))
    if fields:
        transaction.id = replace(transaction.id, context=context_of(fields))
    return transaction.id


def emit_response(core: ParticipantCore, message: TransactionMessage, phase: str | None = None) -> None:
    """Emit the phase of a participant's vote or acknowledgement. ``phase`` is the requested one, if known."""
    if not isinstance(message, Vote | Acknowledge):
        return
    standing = core.standing(message.participant, message.transaction_id)
    if isinstance(message, Vote):
        # A yes vote waits for the disk and an abort does not, so the abort may have been emitted already.
        if message.vote.kind is VoteKind.YES and standing is ParticipantState.ABORTED:
            return
        phase, outcome = "vote", message.vote.kind.name.lower()
    else:
        phase = phase or ("commit" if standing is ParticipantState.COMMITTED else "abort")
        outcome = "done" if message.success else "refused"
    emit_phase("participant", phase, message.transaction_id, core.node, (message.participant,), outcome)


def with_event(
    core: ParticipantCore,
    actor: AddressableReference,
    order: Prepare | Commit | Abort,
    take: Callable[[TransactionMessage | None], None],
) -> Callable[[TransactionMessage], None]:
    """Wrap ``take`` so that it emits the event for the actor's response, unless ``order`` is a duplicate."""
    # A repeated yes vote emitted after the commit would leave the in-doubt gauge too high for ever.
    standing = core.standing(as_text(actor), order.transaction_id)
    new = standing is ParticipantState.UNKNOWN or (
        standing is ParticipantState.PREPARED and not isinstance(order, Prepare)
    )

    def on_response(answer: TransactionMessage) -> None:
        if new or (isinstance(answer, Acknowledge) and not answer.success):
            emit_response(core, answer, "commit" if isinstance(order, Commit) else "abort")
        take(answer)

    return on_response
