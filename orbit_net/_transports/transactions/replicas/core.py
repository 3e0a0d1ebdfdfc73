"""The coordinator's state machine on a replica. :mod:`.rounds` has the rules.

Unlike a disk, the shared log may refuse a commit, and may be unreachable for a while. So a transaction whose votes are
all yes is first RECORDING: nothing but the log's response can then commit or abort it.

The queues of the core order only this replica's transactions, and no database sees a deadlock that includes another.
So beside other replicas, a transaction prepares its actors one by one, in the order of their names.
"""

from __future__ import annotations

from dataclasses import replace
from itertools import count
from math import inf
from typing import TYPE_CHECKING, Final

from orbit_net._transports.transactions.coordinating.core import DispatchedCore
from orbit_net._transports.transactions.core.commits import first_number
from orbit_net._transports.transactions.core.effects import Effects
from orbit_net._transports.transactions.core.records import Failed, Finished
from orbit_net._transports.transactions.core.transaction import Event, Phase, Transaction
from orbit_net._transports.transactions.replicas.rounds import SILENCE, Slot
from orbit_net._transports.transactions.transaction_id import name_of

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Sequence

    from orbit_net._transports.common.feature_settings import TransactionConfig
    from orbit_net._transports.transactions.core.coordinator import CoordinatorEffects
    from orbit_net._transports.transactions.core.effects import Outgoing
    from orbit_net._transports.transactions.core.records import Decided
    from orbit_net._transports.transactions.transaction_id import TransactionId
    from orbit_net.model import AddressableReference, NodeId

_MAX_ORDERED: Final = 16
"""Actors up to which a first attempt prepares them one by one. Each costs a round trip, so more wait for a retry."""
_OPEN: Final = (Phase.ACTIVE, Phase.QUEUED, Phase.PREPARING, Phase.RECORDING)


class ReplicaCore(DispatchedCore):
    """The core of a replica. Its effects have no records: those are in ``recording`` and ``ends``.

    It calls ``on_work`` when a round is needed.

    Attributes:
        has_peers: Whether other replicas are running.
        heard_at: The start of the last round that has succeeded.
    """

    def __init__(
        self,
        node: NodeId,
        config: TransactionConfig,
        record: Callable[[Transaction], None],
        on_work: Callable[[], None],
    ) -> None:
        super().__init__(node, config, record)
        self.slot = Slot(0, 0)
        self.has_peers = False
        self.heard_at = inf
        self._on_work = on_work
        self.recording: dict[TransactionId, Transaction] = {}
        self.ends: dict[TransactionId, Finished | Failed] = {}
        self._unasked: dict[TransactionId, list[AddressableReference]] = {}
        """The actors that have yet to get their Prepare, the next one last."""

    def move_to(self, slot: Slot) -> None:
        """Begin all further transactions in a new slot."""
        self.slot = slot
        self.log_id = slot.log_id
        self._numbers = count(first_number(slot.range))

    def floor(self) -> int:
        """Return the lowest number in the slot that may yet need a record."""
        for transaction in self.transactions.values():
            if transaction.phase in _OPEN and self.slot.has(transaction.id):
                return transaction.id.number
        return self.next_number()

    def _is_lost(self, transaction_id: TransactionId) -> bool:
        """Return whether only the log can know the outcome."""
        return self.get(transaction_id) is None and not self.slot.has(transaction_id)

    # --- preparing -------------------------------------------------------------------------------

    def _ask(self, transaction: Transaction, now: float) -> Outgoing:
        outgoing, names = super()._ask(transaction, now), transaction.participants
        is_ordered = transaction.id.previous_attempts > 0 or (self.has_peers and len(names) <= _MAX_ORDERED)
        if not is_ordered:
            return outgoing
        self._unasked[transaction.id] = sorted(names, key=name_of, reverse=True)
        return self._ask_next(transaction, now)

    def _ask_next(self, transaction: Transaction, now: float) -> Outgoing:
        name = self._unasked[transaction.id].pop()
        return self._tell(transaction, {name: transaction.participants[name]}, now)

    def reject_participant(
        self, identity: TransactionId, actor: AddressableReference, now: float
    ) -> CoordinatorEffects:
        """Abort a transaction whose Prepare has been accepted without a vote."""
        reason = (
            f"{actor} votes in a separate message, as Orbit-RS does, and that could reach another replica of "
            f"{self.node}: such a participant needs a coordinator without shared_log"
        )
        return self._veto(identity, actor, reason, now, retryable=False)

    def _abort(self, transaction: Transaction, event: Event, reason: str, now: float) -> CoordinatorEffects:
        if transaction.phase is Phase.PREPARING:
            transaction.vetoes.update(self._unasked.pop(transaction.id, ()))  # they need no Abort
        if event is Event.LATE and now - self.heard_at >= SILENCE:  # the votes may have come in time
            transaction.retryable = True
            reason = f"this replica of {self.node} was paused or cut off for {now - self.heard_at:.0f} s: {reason}"
        return super()._abort(transaction, event, reason, now)

    # --- recording -------------------------------------------------------------------------------

    def _decide(self, transaction: Transaction, now: float) -> CoordinatorEffects:
        if self._unasked.get(transaction.id):
            return Effects(now=(self._ask_next(transaction, now),))
        self._unasked.pop(transaction.id, None)
        self.recording[transaction.id] = transaction
        return self._start_recording(transaction, now)

    def recorded(self, identity: TransactionId, now: float) -> CoordinatorEffects:
        """Commit a transaction whose record is durable."""
        return self.commit_recorded(self.recording.pop(identity), now)

    def not_recorded(self, identity: TransactionId, reason: str, now: float) -> CoordinatorEffects:
        """Abort a transaction that has no record, and never will."""
        transaction = self.recording.pop(identity)
        transaction.retryable = True
        return self.abort_unrecorded(transaction, reason, now)

    def drop(self, identity: TransactionId, now: float) -> CoordinatorEffects:
        """Drop a transaction whose outcome the log no longer has."""
        return self.drop_unknown(self.recording.pop(identity), now)

    def _finish(self, transaction: Transaction, now: float) -> CoordinatorEffects:
        effects = super()._finish(transaction, now)
        for record in effects.lazy:
            assert isinstance(record, (Finished, Failed))
            self._end(record)
        return replace(effects, lazy=())

    def _forget(self, transaction_id: TransactionId) -> CoordinatorEffects:
        identity = self._refused[transaction_id].id if transaction_id in self._refused else transaction_id
        super()._forget(identity)
        self._end(Finished(identity))
        return Effects()

    def _end(self, record: Finished | Failed) -> None:
        self.ends[record.transaction_id] = record  # it can wait for the next round
        if isinstance(record, Failed):
            self._on_work()

    # --- the commits of other replicas -----------------------------------------------------------

    def adopted(self) -> list[TransactionId]:
        """Return the transactions of other claims that need no further adoption."""
        return [identity for identity in (*self.transactions, *self.ends) if not self.slot.has(identity)]

    def adopt(self, orphans: Sequence[Decided], now: float) -> CoordinatorEffects:
        """Resend the commits of former replicas. Half of ``max_transactions`` is left to new transactions."""
        messages = []
        for record in orphans:
            identity = record.transaction_id
            is_full = 2 * len(self.transactions) >= self.config.max_transactions
            if not is_full and self.get(identity) is None:
                messages.append(self.resume(record, now))
        return Effects(now=tuple(messages))

    def set_refused(self, stored: Sequence[Failed], newer: Collection[TransactionId], now: float) -> None:
        """Take over the log's list of refused commits, except for the transactions whose ends here are ``newer``."""
        listed = {record.transaction_id: record for record in stored}
        for identity in list(self._refused):
            if identity not in listed and identity not in newer:
                self._refused.pop(identity).failure = ""  # another replica has forgotten it
        for identity, record in listed.items():
            if identity not in self._refused and identity not in newer:
                transaction = self._refused[identity] = Transaction(identity, timeout=0.0, deadline=now, now=now)
                transaction.phase = Phase.COMMITTED
                transaction.failure = record.reason
