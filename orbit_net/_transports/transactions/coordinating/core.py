"""The coordinator's state machine, with what its dispatcher knows about the messages in flight."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

import anyio

from orbit_net._transports.transactions.coordinating.failures import by_precedence
from orbit_net._transports.transactions.core.coordinator import FORGOTTEN, PRESUMED_ABORTED, CoordinatorCore
from orbit_net._transports.transactions.core.effects import Effects
from orbit_net._transports.transactions.core.messages import Abort, Acknowledge, Prepare, TransactionState, Vote
from orbit_net._transports.transactions.core.refusals import refusal_in
from orbit_net._transports.transactions.core.transaction import Phase
from orbit_net._transports.transactions.transaction_id import as_text
from orbit_net.errors import OrbitError, TransactionRefused

if TYPE_CHECKING:
    from collections.abc import Collection

    from orbit_net._transports.transactions.coordinating.dispatcher import Dispatcher
    from orbit_net._transports.transactions.core.coordinator import CoordinatorEffects
    from orbit_net._transports.transactions.core.messages import TransactionMessage
    from orbit_net._transports.transactions.core.transaction import Transaction
    from orbit_net._transports.transactions.transaction_id import TransactionId
    from orbit_net._transports.transactions.transport import BroadcastResult
    from orbit_net.model import AddressableReference


class DispatchedCore(CoordinatorCore):
    """A :class:`CoordinatorCore` that also uses what its ``dispatcher`` knows about the Prepares in flight."""

    dispatcher: Dispatcher

    @property
    def refused(self) -> Collection[TransactionId]:
        """The commits that a participant has refused, oldest first."""
        return self._refused

    def forget(self, transaction_id: TransactionId) -> CoordinatorEffects:
        """Turn a refused commit into a finished one. Raises :class:`TransactionRefused` for any other transaction."""
        return self._forget(transaction_id)

    def outcome(self, transaction_id: TransactionId) -> TransactionState:
        """Return the state of a transaction for an application, for which an abort must be certain."""
        state = self.status(transaction_id)
        is_covered = transaction_id.log_id and transaction_id.number >= self._horizon
        return FORGOTTEN if state is PRESUMED_ABORTED and not is_covered else state

    def _describe(self, transaction_id: TransactionId, actors: list[AddressableReference]) -> str:
        return self.dispatcher.describe(transaction_id, actors)

    def _count_early_votes(self, transaction: Transaction, now: float) -> CoordinatorEffects:
        """Process the responses to a Prepare that still waits for a slow node; see :mod:`.dispatcher`."""
        effects: CoordinatorEffects = Effects()
        result = self.dispatcher.route.partial_result(transaction.id)
        for target, delivery in by_precedence(result, transaction.operations.values()):
            if isinstance(delivery.reply, Vote):
                with suppress(TransactionRefused):  # it is logged when the broadcast ends
                    effects = self.vote(delivery.reply, now)
            elif delivery.error is not None:
                effects = self.not_prepared(transaction.id, target, delivery.error, result)
            if transaction.phase is not Phase.PREPARING:
                break  # only the response that decides has effects
        return effects

    def not_found(self, message: TransactionMessage, actor: AddressableReference, now: float) -> CoordinatorEffects:
        """Record that a message has found no participant for an actor, such as one of a misspelt type.

        If neither the Prepare nor the Abort finds one, it has nothing to undo, and would never acknowledge.
        """
        transaction, name = self.transactions.get(message.transaction_id), as_text(actor)
        if transaction is None:
            return Effects()
        if isinstance(message, Prepare) and name not in transaction.uncertain:
            transaction.absent = transaction.absent or set()
            transaction.absent.add(name)
        elif isinstance(message, Abort) and name in (transaction.absent or ()):
            return self.acknowledge(Acknowledge(transaction.id, actor), now)
        return Effects()

    def not_prepared(
        self, identity: TransactionId, actor: AddressableReference, error: OrbitError, result: BroadcastResult
    ) -> CoordinatorEffects:
        """Abort a transaction whose Prepare has failed for an actor."""
        transaction = self.transactions.get(identity)
        if transaction is None or transaction.phase is not Phase.PREPARING:
            return Effects()  # the first failed actor has aborted it, and each explanation may list all of them
        if as_text(actor) not in transaction.waiting:
            return Effects()  # its vote has arrived separately
        reason, retryable = self.dispatcher.explain(identity, actor, error, result)
        transaction.own_reason = refusal_in(error)
        return self._veto(identity, actor, reason, anyio.current_time(), retryable=retryable)
