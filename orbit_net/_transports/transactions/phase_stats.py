"""Emits the observer events of transactions."""

from __future__ import annotations

import time
from dataclasses import replace
from typing import TYPE_CHECKING

from orbit_net._base.observe.topics import observed
from orbit_net._base.observe.transactions import ShortCommit, TransactionPhase
from orbit_net._transports.common.model.message import context_of
from orbit_net._transports.transactions.core.history import ParticipantState
from orbit_net._transports.transactions.core.messages import Acknowledge, Commit, Prepare, Vote, VoteKind
from orbit_net._transports.transactions.transaction_id import TransactionId, as_text, name_of

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from orbit_net._transports.transactions.core.drafts import Draft
    from orbit_net._transports.transactions.core.messages import Abort, TransactionMessage
    from orbit_net._transports.transactions.core.participant import ParticipantCore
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


def emit_begin(identity: TransactionId, node: NodeId) -> TransactionId:
    """Emit the "begin" phase, and return the transaction's ID with the trace context that observers added."""
    fields: list[tuple[str, str]] = []
    if observed.transactions is not None:
        observed.transactions.tell(TransactionPhase(identity, "coordinator", "begin", str(node), "", (), 0.0, fields))
    return replace(identity, context=context_of(fields)) if fields else identity


def emit_each(
    phase: str, identity: TransactionId, node: NodeId, actors: Iterable[AddressableReference], outcome: str
) -> None:
    """Emit the same phase for several participants."""
    for actor in actors:
        emit_phase("participant", phase, identity, node, [actor], outcome)


class ShortTransaction:
    """Emits the phases of a transaction that commits in one step on ``node``, or in one entry of its group.

    Its ID is in no log, so a query gets UNKNOWN. If only metrics observe it, a commit needs neither an ID nor events.
    """

    def __init__(self, node: NodeId, drafts: Sequence[Draft]) -> None:
        self._node = node
        self._drafts = drafts
        self._began = time.time()
        self._audience = observed.transactions
        self._identity = None if self._audience is None or self._audience.only_counts else self._begin()

    @property
    def _actors(self) -> list[AddressableReference]:
        return list(dict.fromkeys(as_text(draft[0]) for draft in self._drafts))

    def _begin(self) -> TransactionId:
        identity = emit_begin(TransactionId.generate(self._node, now_ms=int(self._began * 1_000)), self._node)
        emit_phase("coordinator", "prepare", identity, self._node, self._actors)
        return identity

    def commit(self) -> None:
        """Emit the phases of a commit."""
        if self._identity is not None:
            actors = self._actors
            emit_each("vote", self._identity, self._node, actors, "yes")
            emit_phase("coordinator", "decide", self._identity, self._node, actors, "committing")
            emit_each("commit", self._identity, self._node, actors, "done")
            emit_phase("coordinator", "end", self._identity, self._node, actors, "committed")
        elif self._audience is not None:
            votes = ("yes",) * len({name_of(draft[0]) for draft in self._drafts})
            self._audience.count(ShortCommit, votes, max(0.0, time.time() - self._began))

    def repeat(self) -> None:
        """Emit the end of a call that its idempotency key has answered."""
        emit_phase("coordinator", "end", self._identity or self._begin(), self._node, self._actors, "repeated")

    def fail(self, refusing: AddressableReference | None = None, *, is_aborted: bool) -> None:
        """Emit the phases of an abort, or of an unknown outcome."""
        identity = self._identity or self._begin()
        if refusing is not None:
            emit_phase("participant", "vote", identity, self._node, [refusing], "no")
        emit_phase("coordinator", "end", identity, self._node, self._actors, "aborted" if is_aborted else "unknown")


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
