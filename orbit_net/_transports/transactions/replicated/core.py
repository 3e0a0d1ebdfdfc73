"""The coordinator's state machine beside a Raft group. Sans-IO.

A transaction that the group decides is RECORDING from its last vote until the group's outcome. It has no record in the
coordinator's own log.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from math import inf
from typing import TYPE_CHECKING

from orbit_net._transports.transactions.coordinating.core import DispatchedCore
from orbit_net._transports.transactions.core.effects import Effects
from orbit_net._transports.transactions.core.transaction import Event, Phase
from orbit_net._transports.transactions.transaction_id import is_decided_by_group

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from orbit_net._transports.common.feature_settings import TransactionConfig
    from orbit_net._transports.common.idempotency import IdempotencyKey
    from orbit_net._transports.transactions.core.coordinator import CoordinatorEffects
    from orbit_net._transports.transactions.core.messages import TransactionOperation
    from orbit_net._transports.transactions.core.records import Decided
    from orbit_net._transports.transactions.core.transaction import Transaction
    from orbit_net._transports.transactions.transaction_id import TransactionId
    from orbit_net.model import NodeId


@dataclass(slots=True)
class Proposal:
    """A transaction's request to the group.

    Args:
        epoch: The coordinator's epoch before the first Prepare.
        key: The idempotency key, and ``value`` the JSON of the function's result for its receipt.
        operations: The operations on replicated actors.
        error: What the caller gets in place of the abort.
    """

    epoch: str | None
    key: IdempotencyKey | None = None
    value: str | None = None
    operations: list[TransactionOperation] = field(default_factory=list)
    error: Exception | None = None
    is_submitted: bool = False


class GroupCore(DispatchedCore):
    """The core of a coordinator that is a member of a Raft group.

    Attributes:
        replicated_types: The actor types whose states the group has.
        proposals: Add a transaction's before its commit. It is removed at the decision.
        submit: Called when a transaction has become RECORDING.
        finished: The UUIDs of the commits whose rows the group can delete.
    """

    def __init__(self, node: NodeId, config: TransactionConfig) -> None:
        super().__init__(node, config)
        self.replicated_types: Collection[str] = ()
        self.proposals: dict[TransactionId, Proposal] = {}
        self.submit: Callable[[Transaction, Proposal], None] = lambda transaction, proposal: None
        self.finished: list[str] = []

    def commit(self, transaction_id: TransactionId, now: float) -> CoordinatorEffects:
        """Set the replicated actors aside, and prepare the others."""
        proposal = self.proposals.get(transaction_id)
        transaction = self._known(transaction_id)
        if proposal is None or transaction.phase is not Phase.ACTIVE:
            return super().commit(transaction_id, now)
        types = self.replicated_types
        for operation in list(transaction.operations.values()):
            if operation.target_actor.addressable_type in types:
                proposal.operations.append(transaction.operations.pop(operation.operation_id))
        names = [name for name in transaction.participants if name.addressable_type in types]
        transaction.replicated = {name: transaction.participants.pop(name) for name in names}
        if transaction.operations or not (proposal.operations or proposal.key):
            return super().commit(transaction_id, now)
        transaction.enter(Event.ASKED, now)
        transaction.enter(Event.FIRST, now)
        return self._decide(transaction, now)

    def _decide(self, transaction: Transaction, now: float) -> CoordinatorEffects:
        if not is_decided_by_group(transaction.id):
            return super()._decide(transaction, now)
        transaction.enter(Event.PROPOSED, now)
        transaction.resend = inf
        self.submit(transaction, self.proposals.pop(transaction.id))
        return Effects()

    def recorded(self, transaction: Transaction, now: float) -> CoordinatorEffects:
        """Commit a RECORDING transaction that the group has committed."""
        effects = replace(super()._decide(transaction, now), records=())
        return effects if transaction.waiting else replace(effects, after=()).then(self._finish(transaction, now))

    def not_recorded(self, transaction: Transaction, reason: str, now: float) -> CoordinatorEffects:
        """Abort a RECORDING transaction that the group has not committed, and never will."""
        return self._abort(transaction, Event.VETOED, reason, now)

    def drop(self, transaction: Transaction) -> None:
        """Drop a RECORDING transaction without hosted actors, whose outcome is unknown."""
        del self.transactions[transaction.id]

    def adopt(self, record: Decided, now: float) -> CoordinatorEffects:
        """Resend a commit of an earlier run, unless its actors have moved into the group since."""
        hosted = tuple(actor for actor in record.participants if actor.addressable_type not in self.replicated_types)
        if not hosted:
            self.finished.append(record.transaction_id.id)
            return Effects()
        return Effects(now=(self._resume(replace(record, participants=hosted), now),))

    def _abort(self, transaction: Transaction, event: Event, reason: str, now: float) -> CoordinatorEffects:
        effects = super()._abort(transaction, event, reason, now)
        self.proposals.pop(transaction.id, None)
        return effects

    def _finish(self, transaction: Transaction, now: float) -> CoordinatorEffects:
        effects = super()._finish(transaction, now)
        if not is_decided_by_group(transaction.id):
            return effects
        if transaction.phase is Phase.COMMITTED and transaction.participants and not transaction.failure:
            self.finished.append(transaction.id.id)
        return replace(effects, lazy=())

    def _forget(self, transaction_id: TransactionId) -> CoordinatorEffects:
        is_in_group = transaction_id in self._refused and is_decided_by_group(self._refused[transaction_id].id)
        effects = super()._forget(transaction_id)
        if not is_in_group:
            return effects
        self.finished.append(transaction_id.id)
        return Effects()
