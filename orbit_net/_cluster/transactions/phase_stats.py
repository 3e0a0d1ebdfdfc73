"""What observers are told of transactions. Loaded only where there are some."""

from __future__ import annotations

import time
from dataclasses import replace
from typing import TYPE_CHECKING

from orbit_net._base.observe.topics import observed
from orbit_net._base.observe.transactions import TransactionPhase
from orbit_net._cluster.transactions.core.history import Standing
from orbit_net._cluster.transactions.core.messages import Acknowledge, Commit, Prepare, Vote, VoteKind
from orbit_net._cluster.transactions.transaction_id import as_text
from orbit_net.model import context_of

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from orbit_net._cluster.transactions.core.messages import Abort, TransactionMessage
    from orbit_net._cluster.transactions.core.participant import ParticipantCore
    from orbit_net._cluster.transactions.core.transaction import Transaction
    from orbit_net._cluster.transactions.transaction_id import TransactionId
    from orbit_net.model import AddressableReference, NodeId


def tell_phase(
    role: str,
    phase: str,
    identity: TransactionId,
    node: NodeId,
    participants: Iterable[AddressableReference] = (),
    outcome: str = "",
) -> None:
    """Tell that a transaction has come further."""
    if observed.transactions is not None:
        seconds = max(0.0, time.time() - identity.created_at / 1_000)
        facts = identity, role, phase, str(node), outcome, tuple(participants), seconds, list(identity.context)
        observed.transactions.tell(TransactionPhase(*facts))


def tell_begin(transaction: Transaction, node: NodeId) -> TransactionId:
    """Tell that a transaction begins; return its id, which has what observers add to it."""
    fields: list[tuple[str, str]] = []
    if observed.transactions is not None:
        facts = transaction.id, "coordinator", "begin", str(node), "", (), 0.0, fields
        observed.transactions.tell(TransactionPhase(*facts))
    if fields:
        transaction.id = replace(transaction.id, context=context_of(fields))
    return transaction.id


def tell_step(core: ParticipantCore, message: TransactionMessage, phase: str | None = None) -> None:
    """Tell of the step that a participant's vote or acknowledgement stands for; ``phase`` is what was ordered."""
    if not isinstance(message, Vote | Acknowledge):
        return
    standing = core.standing(message.participant, message.transaction_id)
    if isinstance(message, Vote):
        # A yes waits for the disk, and an abort does not: it may have been told already.
        if message.vote.kind is VoteKind.YES and standing is Standing.ABORTED:
            return
        phase, outcome = "vote", message.vote.kind.name.lower()
    else:
        phase = phase or ("commit" if standing is Standing.COMMITTED else "abort")
        outcome = "done" if message.success else "refused"
    tell_phase("participant", phase, message.transaction_id, core.node, (message.participant,), outcome)


def telling(
    core: ParticipantCore,
    actor: AddressableReference,
    order: Prepare | Commit | Abort,
    take: Callable[[TransactionMessage | None], None],
) -> Callable[[TransactionMessage], None]:
    """Return what takes the answer of an actor to ``order``, tells of it unless it is a repetition, and hands it on."""
    # A coordinator repeats what is not answered soon, and a copy may be late: a yes that was told anew after the commit
    # would leave the actor in doubt for good, to those who count.
    standing = core.standing(as_text(actor), order.transaction_id)
    new = standing is Standing.UNKNOWN or (standing is Standing.PREPARED and not isinstance(order, Prepare))

    def told(answer: TransactionMessage) -> None:
        if new or (isinstance(answer, Acknowledge) and not answer.success):
            tell_step(core, answer, "commit" if isinstance(order, Commit) else "abort")
        take(answer)

    return told
