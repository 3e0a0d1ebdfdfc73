"""The two-phase commit coordinator as a sans-IO state machine: messages and time in, records and messages out.

The coordinator uses the *presumed abort* variant of two-phase commit (Mohan, Lindsay and Obermarck, 1986). A
transaction collects operations, sends Prepare to every participant, and commits if all vote yes.

A commit decision is logged before it is sent, and stays in the log until all participants have acknowledged it. An
abort is not logged, because a transaction that the coordinator does not know counts as aborted. For the same reason, a
transaction is aborted if the coordinator crashes before deciding.

The coordinator resends each decision until it is acknowledged. After a crash, it resends the commit decisions in its
log.

A participant may refuse a commit, for example because its node has started without its disk. The decision is then no
longer resent. But the vote may come back with that disk, so presumed abort must never apply: a *refused commit* is kept
until those participants acknowledge it after all, or an operator has it forgotten.
"""

from __future__ import annotations

import heapq
from collections import OrderedDict
from dataclasses import replace
from itertools import count
from math import inf
from typing import TYPE_CHECKING, Final, TypeAlias

from orbit_net._transports.transactions.core.commits import RETAINED, first_number
from orbit_net._transports.transactions.core.effects import Effects, Outgoing
from orbit_net._transports.transactions.core.messages import Abort, StateKind, TransactionState, VoteKind
from orbit_net._transports.transactions.core.read_set import ReadSet
from orbit_net._transports.transactions.core.records import (
    Decided,
    DecisionRecord,
    Failed,
    Finished,
)
from orbit_net._transports.transactions.core.refusals import refusal_in
from orbit_net._transports.transactions.core.runs import is_of_lost_run
from orbit_net._transports.transactions.core.transaction import Event, Phase, Transaction
from orbit_net._transports.transactions.transaction_id import as_text, is_decided_by_group
from orbit_net.errors import TransactionInDoubt, TransactionRefused

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping

    from orbit_net._transports.common.feature_settings import TransactionConfig
    from orbit_net._transports.transactions.core.effects import News
    from orbit_net._transports.transactions.core.messages import Acknowledge, TransactionOperation, Vote
    from orbit_net._transports.transactions.core.records import StoredDecisions
    from orbit_net._transports.transactions.transaction_id import TransactionId
    from orbit_net.model import AddressableReference, NodeId


class ActorQueues:
    """A FIFO queue of transactions per actor. A transaction may prepare when it is first in all of its queues.

    It enters all of them atomically, so the order is the same in every queue and no deadlock is possible.
    """

    def __init__(self) -> None:
        self._queues: dict[AddressableReference, dict[TransactionId, None]] = {}
        self._behind: dict[TransactionId, int] = {}
        """For each transaction, the number of queues in which it is not first."""

    def enter(self, transaction_id: TransactionId, actors: Iterable[AddressableReference]) -> bool:
        """Enqueue a transaction for its actors, and return whether it is first in all the queues."""
        behind = 0
        for actor in actors:
            queue = self._queues.setdefault(actor, {})
            behind += bool(queue)
            queue[transaction_id] = None
        if behind:
            self._behind[transaction_id] = behind
        return not behind

    def leave(self, transaction_id: TransactionId, actors: Iterable[AddressableReference]) -> Iterator[TransactionId]:
        """Dequeue a transaction, and yield the transactions that are now first in all of their queues."""
        self._behind.pop(transaction_id, None)
        for actor in actors:
            queue = self._queues.get(actor, {})
            if transaction_id not in queue:
                continue
            was_first = next(iter(queue)) == transaction_id
            del queue[transaction_id]
            if not queue:
                del self._queues[actor]
            elif was_first:
                first = next(iter(queue))
                self._behind[first] -= 1
                if not self._behind[first]:
                    del self._behind[first]
                    yield first

    def has_any(self, actors: Iterable[AddressableReference]) -> bool:
        """Return whether a transaction is in the queue of one of the actors."""
        return not self._queues.keys().isdisjoint(actors)

    def __repr__(self) -> str:
        return f"<ActorQueues of {len(self._queues)}, {len(self._behind)} waiting>"


CoordinatorEffects: TypeAlias = Effects[DecisionRecord]

_SUPERSEDED: Final = 256
"""Stale timers that may accumulate, in addition to one per transaction, before the heap is rebuilt."""
_MAX_REFUSED: Final = 50_000
"""Refused commits, of about 2 kB each, at which no transaction may begin. One lost disk causes far fewer."""
_UNDECIDED: Final = (Phase.ACTIVE, Phase.QUEUED, Phase.PREPARING)

PRESUMED_ABORTED: Final = TransactionState(StateKind.ABORTED, "the coordinator does not know it: presumed aborted")
FORGOTTEN: Final = TransactionState(StateKind.UNKNOWN, "the coordinator no longer retains the outcome")
"""What an application gets instead of a presumed abort, if the transaction may be an old commit."""
LOST: Final = TransactionState(StateKind.UNKNOWN, "the coordinator no longer has the log of this transaction")


class LogUnreachable(TransactionInDoubt):
    """A replica of a coordinator cannot read its shared log at present."""


class CoordinatorCore:
    """The two-phase commit coordinator of one node, as a state machine without I/O or a clock.

    Methods take ``now``, a monotonic time in seconds, and return :class:`Effects`: the log records that the caller must
    persist and the messages that it must send. ``transactions`` holds the unfinished transactions.

    A transaction that a Raft group decides has no record here. From its last vote it is RECORDING, and passed to
    ``record``. ``finished`` has the UUIDs of such commits that the group can delete.
    """

    def __init__(
        self, node: NodeId, config: TransactionConfig, record: Callable[[Transaction], None] = lambda transaction: None
    ) -> None:
        self._record = record
        self.finished: list[str] = []
        self.node = node
        self.config = config
        self.log_id = 0
        self.runs: Mapping[int, int] = {}
        self.transactions: OrderedDict[TransactionId, Transaction] = OrderedDict()
        self.ended: OrderedDict[TransactionId, Transaction] = OrderedDict()
        self._refused: dict[TransactionId, Transaction] = {}
        self._timers: list[tuple[float, int, Transaction]] = []
        self._order = count()
        self._numbers = count(1)
        self._queues = ActorQueues()
        self._horizon = 0
        """The number from which every commit of this log is in ``transactions`` or ``ended``."""

    # --- application requests --------------------------------------------------------------------

    def next_number(self) -> int:
        """Return a new transaction sequence number, greater than all earlier ones of this coordinator's log.

        Numbers keep growing across restarts without a clock: the log counts how often it was opened, and each opening
        starts a higher range.
        """
        return next(self._numbers)

    def begin(self, transaction_id: TransactionId, now: float, timeout: float | None = None) -> None:
        """Start coordinating a new two-phase commit transaction.

        ``timeout`` is how many seconds its prepare phase may wait for the participants' votes. Raises
        :class:`TransactionRefused` if the transaction ID names another node as coordinator or is already in use, or if
        ``config.max_transactions`` transactions are already unfinished.
        """
        self._own(transaction_id)
        if self.get(transaction_id) is not None:
            raise TransactionRefused(f"the transaction {transaction_id} already exists")
        self.make_room()
        config = self.config
        chosen = config.timeout if timeout is None else timeout
        self._add(Transaction(transaction_id, timeout=chosen, deadline=now + config.idle_timeout, now=now))

    def add_operation(self, transaction_id: TransactionId, operation: TransactionOperation) -> None:
        """Add an operation on an actor to a transaction.

        Raises :class:`TransactionRefused` if the commit has started, or the transaction already has
        ``config.max_operations`` operations.
        """
        self._with_room(transaction_id).add(operation)

    def check_read(self, transaction_id: TransactionId, actor: AddressableReference) -> ReadSet:
        """Return a transaction's reads. Raises :class:`TransactionRefused` unless it may read an actor now."""
        transaction = self._with_room(transaction_id)
        if transaction.changes(actor):
            raise TransactionRefused(
                f"the transaction has an operation on {actor}, which a read would not see. Read each actor before "
                "you change it, or decide in its apply()"
            )
        if transaction.reads is None:
            transaction.reads = ReadSet()
        return transaction.reads

    def add_read(self, transaction_id: TransactionId, operation_id: str, actor: AddressableReference, text: str) -> str:
        """Add the read that :meth:`check_read` has allowed, and return the state. Raises like :meth:`add_operation`."""
        transaction = self._with_room(transaction_id)
        assert transaction.reads is not None
        return transaction.reads.add(operation_id, actor, text, transaction.add)

    def _with_room(self, transaction_id: TransactionId) -> Transaction:
        transaction = self._known(transaction_id)
        if transaction.phase is not Phase.ACTIVE:
            raise TransactionRefused(f"the transaction {transaction_id} is already {transaction.phase.value}")
        if len(transaction.operations) >= self.config.max_operations:
            raise TransactionRefused(f"{transaction_id} has reached max_operations ({self.config.max_operations})")
        return transaction

    def commit(self, transaction_id: TransactionId, now: float) -> CoordinatorEffects:
        """Start a transaction's prepare phase, as soon as earlier transactions on the same actors are decided.

        Raises :class:`TransactionRefused` if there are no operations or the commit was already requested.
        """
        transaction = self._known(transaction_id)
        proposal = transaction.proposal
        if not (transaction.operations or (proposal is not None and (proposal.operations or proposal.key))):
            raise TransactionRefused(f"the transaction {transaction_id} has no operations")
        transaction.enter(Event.ASKED, now)
        if not transaction.operations:
            transaction.enter(Event.FIRST, now)
            return self._decide(transaction, now)
        if self._queues.enter(transaction_id, transaction.participants):
            return Effects(now=(self._ask(transaction, now),))
        transaction.deadline = transaction.resend = now + self.config.lock_timeout
        self._set_timer(transaction)
        return Effects()

    def is_busy(self, actors: Iterable[AddressableReference]) -> bool:
        """Return whether an undecided commit involves one of the actors, whose keys are in text form."""
        return self._queues.has_any(actors)

    def _ask(self, transaction: Transaction, now: float) -> Outgoing:
        """Send Prepare for a transaction that is first in all of its queues."""
        transaction.enter(Event.FIRST, now)
        transaction.deadline = now + transaction.timeout
        return self._tell(transaction, transaction.participants, now)

    def _next(self, transaction: Transaction, now: float) -> tuple[Outgoing, ...]:
        """Return the Prepare messages of the transactions that were waiting for this decided one.

        Send them after the decision. One that overtakes it meets the participant's lock, and waits or is retried.
        """
        turns = self._queues.leave(transaction.id, transaction.participants)
        return tuple(self._ask(self.transactions[turn], now) for turn in turns)

    def abort(self, transaction_id: TransactionId, reason: str, now: float) -> CoordinatorEffects:
        """Abort a transaction. Raises :class:`TransactionRefused` if the decision is to commit."""
        transaction = self._known(transaction_id)
        # Already aborting, possibly for another reason.
        if transaction.phase is Phase.ABORTING:
            return Effects()
        return self._abort(transaction, Event.DROPPED, reason, now)

    # --- participants' messages ------------------------------------------------------------------

    def vote(self, vote: Vote, now: float, *, sender: NodeId | None = None) -> CoordinatorEffects:
        """Process a participant's two-phase commit vote, received from the node ``sender``.

        Raises :class:`TransactionRefused` if the voter is not a participant or was not sent a Prepare.
        """
        transaction = self._find(vote.transaction_id)
        yes = vote.vote.kind is VoteKind.YES
        if transaction is None:
            ended = self.get(vote.transaction_id)
            # A no voter has aborted by itself. A delayed duplicate of a counted yes must not be answered with Abort.
            if not yes or (ended is not None and ended.phase is Phase.COMMITTED) or self._is_lost(vote.transaction_id):
                return Effects()
            # The coordinator crashed before its decision, and the voter is still locked. Without a commit record no
            # participant can have committed, so the answer is abort (presumed abort).
            reason = "its coordinator does not know the transaction: presumed aborted"
            return Effects(after=(Outgoing(Abort(vote.transaction_id, reason), (vote.participant,), sender),))
        name = self._participant(transaction, vote.participant)
        if transaction.phase in (Phase.ACTIVE, Phase.QUEUED):
            raise TransactionRefused(f"unexpected vote: {name} was not asked to prepare {vote.transaction_id}")
        if transaction.phase is Phase.ABORTING and yes:
            # The Abort overtook the Prepare or was lost, so this participant is locked whatever it acknowledged.
            transaction.waiting[name] = transaction.participants[name]
            return Effects(now=(Outgoing(transaction.message(), (transaction.participants[name],)),))
        if transaction.phase is not Phase.PREPARING:
            return Effects()
        if vote.vote.kind is VoteKind.UNCERTAIN:
            if name not in transaction.uncertain:
                transaction.uncertain += (name,)
            return Effects()
        if not yes:
            transaction.vetoes.add(name)
            transaction.retryable = vote.vote.retryable
            transaction.own_reason = refusal_in(vote.vote)
            return self._abort(transaction, Event.VETOED, f"{name} voted {vote.vote}", now)
        transaction.agree(name, vote.vote.state, sender)
        return Effects() if transaction.waiting else self._decide(transaction, now)

    def acknowledge(self, acknowledge: Acknowledge, now: float) -> CoordinatorEffects:
        """Process a participant's acknowledgement of a commit or abort decision.

        Raises :class:`TransactionRefused` if it does not come from a participant of the transaction.
        """
        transaction = self._find(acknowledge.transaction_id)
        if transaction is None:
            return self._acknowledge_refused(acknowledge)
        name = self._participant(transaction, acknowledge.participant)
        if transaction.refusals and acknowledge.success:
            transaction.refusals.pop(name, None)
        # A duplicate, or a response to a message from before the decision.
        if transaction.phase not in (Phase.COMMITTING, Phase.ABORTING) or name not in transaction.waiting:
            return Effects()
        del transaction.waiting[name]
        if not acknowledge.success:
            transaction.refusals[name] = acknowledge.error or "no reason given"
        return Effects() if transaction.waiting else self._finish(transaction, now)

    def _acknowledge_refused(self, acknowledge: Acknowledge) -> CoordinatorEffects:
        """End a refused commit once all who refused it have committed. A recovered one does not know who they are."""
        transaction = self._refused.get(acknowledge.transaction_id)
        name = as_text(acknowledge.participant)
        if transaction is None or not acknowledge.success or name not in transaction.refusals:
            return Effects()
        del transaction.refusals[name]
        return Effects() if transaction.refusals else self._forget(transaction.id)

    def _forget(self, transaction_id: TransactionId) -> CoordinatorEffects:
        """Turn a refused commit into a finished one. Raises :class:`TransactionRefused` for any other transaction."""
        transaction = self._refused.pop(transaction_id, None)
        if transaction is None:
            raise TransactionRefused(f"{transaction_id} is not among the refused commits of {self.node}")
        transaction.failure = ""
        self._remember(transaction)
        if is_decided_by_group(transaction.id):
            self.finished.append(transaction_id.id)
            return Effects()
        return Effects(records=(Finished(transaction_id),))

    def undelivered(
        self,
        transaction_id: TransactionId,
        participant: AddressableReference,
        reason: str,
        now: float,
        *,
        retryable: bool = False,
    ) -> CoordinatorEffects:
        """Report that a message did not reach a participant despite retries. An undecided transaction aborts.

        The abort is ``retryable`` if the participant may be reachable later, as after a restart.
        """
        text = f"failed to reach {participant}: {reason}"
        return self._veto(transaction_id, participant, text, now, retryable=retryable)

    def _veto(
        self,
        transaction_id: TransactionId,
        participant: AddressableReference,
        reason: str,
        now: float,
        *,
        retryable: bool,
    ) -> CoordinatorEffects:
        """Abort a transaction whose Prepare has failed for a participant, unless its vote has arrived."""
        transaction = self._find(transaction_id)
        if transaction is None or transaction.phase is not Phase.PREPARING:
            return Effects()
        # Its vote arrived separately, so only the response to this message was lost.
        if as_text(participant) not in transaction.waiting:
            return Effects()
        transaction.retryable = retryable
        return self._abort(transaction, Event.VETOED, reason, now)

    def status(self, transaction_id: TransactionId) -> TransactionState:
        """Return the state of a transaction, for a participant's status query.

        A transaction that the coordinator does not know is ABORTED (presumed abort), or UNKNOWN if it was started with
        a different decision log. Send the result only after the log records of all earlier effects are durable. Raises
        :class:`TransactionRefused` if another node coordinates the transaction.
        """
        self._own(transaction_id)
        transaction = self.get(transaction_id)
        if self._is_lost(transaction_id):
            return LOST
        return PRESUMED_ABORTED if transaction is None else transaction.state

    def get(self, transaction_id: TransactionId) -> Transaction | None:
        """Return an unfinished or recently finished transaction, or a commit that a participant refused, or None."""
        transaction = self.transactions.get(transaction_id) or self.ended.get(transaction_id)
        return transaction or self._refused.get(transaction_id)

    # --- timers and recovery ---------------------------------------------------------------------

    def due(self) -> float | None:
        """Return the time of the next transaction timeout or resend, when :meth:`tick` must be called, or None."""
        timers = self._timers
        while timers and not self._counts(timers[0]):
            heapq.heappop(timers)
        return timers[0][0] if timers else None

    def _counts(self, timer: tuple[float, int, Transaction]) -> bool:
        """Return whether a timer is still current and its transaction unfinished."""
        due, _, transaction = timer
        return transaction.due == due and transaction.id in self.transactions

    def _set_timer(self, transaction: Transaction) -> None:
        heapq.heappush(self._timers, (transaction.due, next(self._order), transaction))
        # Stale timers keep finished transactions alive until they expire. The factor of two amortises the rebuild.
        if len(self._timers) > 2 * len(self.transactions) + _SUPERSEDED:
            self._timers = [timer for timer in self._timers if self._counts(timer)]
            heapq.heapify(self._timers)

    def tick(self, now: float) -> CoordinatorEffects:
        """Abort the transactions that have timed out, and resend unanswered messages."""
        messages: list[Outgoing] = []
        decisions: list[Outgoing] = []
        news: list[News] = []
        early: CoordinatorEffects = Effects()
        while (due := self.due()) is not None and due <= now:
            _, _, transaction = heapq.heappop(self._timers)
            lacks_votes = transaction.phase is Phase.PREPARING and transaction.deadline <= now
            if lacks_votes:
                early = early.then(self._count_early_votes(transaction, now))
                if transaction.phase not in _UNDECIDED:
                    continue
            if transaction.phase in _UNDECIDED and transaction.deadline <= now:
                transaction.timed_out = True
                transaction.retryable = transaction.phase is Phase.QUEUED
                effects = self._abort(transaction, Event.LATE, self._lateness(transaction), now)
                messages += effects.now
                news += effects.news
            else:
                # The decision may not be durable yet.
                (decisions if transaction.phase is Phase.COMMITTING else messages).append(transaction.outgoing())
                self._again(transaction, now)
        return early.then(Effects(now=tuple(messages), after=tuple(decisions), news=tuple(news)))

    def _count_early_votes(self, transaction: Transaction, now: float) -> CoordinatorEffects:
        """Process the responses to a Prepare whose broadcast has not ended. Only a subclass can know any."""
        return Effects()

    def _describe(self, transaction_id: TransactionId, actors: list[AddressableReference]) -> str:
        """Name the participants whose votes are missing."""
        return ", ".join(map(str, actors))

    def _lateness(self, transaction: Transaction) -> str:
        if transaction.phase is Phase.ACTIVE:
            return f"it was not committed within {self.config.idle_timeout:g} s"
        if transaction.phase is Phase.QUEUED:
            return f"timed out after {self.config.lock_timeout:g} s waiting for other transactions on its actors"
        missing = [actor for name, actor in transaction.waiting.items() if name not in transaction.uncertain]
        silent = self._describe(transaction.id, missing)
        uncertain = ", ".join(str(name) for name in transaction.waiting if name in transaction.uncertain)
        causes = silent and f"no vote from {silent}", uncertain and f"only UNCERTAIN votes from {uncertain}"
        return f"{' and '.join(filter(None, causes))} within {transaction.timeout:g} s"

    def recover(self, stored: StoredDecisions, now: float) -> CoordinatorEffects:
        """After a restart, load the logged commit decisions that are not yet acknowledged, and resend them."""
        self.log_id = stored.log_id
        self._numbers = count(first_number(stored.opened))
        history = stored.history
        self.runs = history.runs
        self._horizon = first_number(stored.opened) if history.horizon is None else history.horizon
        for identity in history.commits:
            transaction = Transaction(identity, timeout=0.0, deadline=now, now=now)
            transaction.phase = Phase.COMMITTED
            self._remember(transaction)
        messages = []
        for record in stored.decisions:
            if isinstance(record, Failed):
                transaction = Transaction(record.transaction_id, timeout=0.0, deadline=now, now=now)
                transaction.phase = Phase.COMMITTED
                transaction.failure = record.reason
                self._refused[transaction.id] = transaction
                self._remember(transaction)
            else:
                messages.append(self.resume(record, now))
        return Effects(now=tuple(messages))

    def resume(self, record: Decided, now: float) -> Outgoing:
        """Resend a stored commit. It needs no operations: only the decision remains to be delivered."""
        transaction = Transaction(record.transaction_id, timeout=0.0, deadline=now, now=now)
        transaction.phase = Phase.COMMITTING
        transaction.participants = {as_text(reference): reference for reference in record.participants}
        self._add(transaction)
        return self._tell(transaction, transaction.participants, now)

    # --- decisions -------------------------------------------------------------------------------

    def _decide(self, transaction: Transaction, now: float) -> CoordinatorEffects:
        """Act on the last yes vote."""
        if is_decided_by_group(transaction.id):
            return self._start_recording(transaction, now)
        return self._commit(transaction, now)

    def _start_recording(self, transaction: Transaction, now: float) -> CoordinatorEffects:
        transaction.enter(Event.PROPOSED, now)
        transaction.resend = inf
        self._record(transaction)
        return Effects()

    def commit_recorded(self, transaction: Transaction, now: float) -> CoordinatorEffects:
        """Commit a RECORDING transaction whose commit is durable."""
        effects = replace(self._commit(transaction, now), records=())
        return effects if transaction.waiting else replace(effects, after=()).then(self._finish(transaction, now))

    def abort_unrecorded(self, transaction: Transaction, reason: str, now: float) -> CoordinatorEffects:
        """Abort a RECORDING transaction whose commit is not stored, and never will be."""
        return self._abort(transaction, Event.VETOED, reason, now)

    def drop_unknown(self, transaction: Transaction, now: float) -> CoordinatorEffects:
        """Drop a RECORDING transaction whose outcome is unknown. Participants that are in doubt will query."""
        del self.transactions[transaction.id]
        return Effects(now=self._next(transaction, now))

    def _commit(self, transaction: Transaction, now: float) -> CoordinatorEffects:
        """Decide to commit: persist the record, then send the decision."""
        transaction.enter(Event.AGREED, now)
        return Effects(
            records=(Decided(transaction.id, tuple(transaction.participants.values())),),
            after=(self._tell(transaction, transaction.participants, now), *self._next(transaction, now)),
            news=(transaction.news(final=False),),
        )

    def _abort(self, transaction: Transaction, event: Event, reason: str, now: float) -> CoordinatorEffects:
        transaction.enter(event, now)
        transaction.reason = reason
        turns = self._next(transaction, now)
        # A no voter has aborted by itself. All others get Abort, even if their vote is outstanding, because a duplicate
        # is harmless and a leaked lock is not.
        prepared = {
            name: reference for name, reference in transaction.participants.items() if name not in transaction.vetoes
        }
        if transaction.phase is Phase.ABORTED or not prepared:
            return self._finish(transaction, now).then(Effects(now=turns))
        message = self._tell(transaction, prepared, now)
        return Effects(now=(message, *turns), news=(transaction.news(final=False),))

    def _finish(self, transaction: Transaction, now: float) -> CoordinatorEffects:
        """Finish a transaction whose participants have all responded to the decision."""
        commits = transaction.phase is Phase.COMMITTING
        if transaction.phase is not Phase.ABORTED:
            transaction.enter(Event.DONE, now)
        transaction.waiting.clear()
        del self.transactions[transaction.id]
        self._remember(transaction)
        lazy: tuple[DecisionRecord, ...] = ()
        # Lazy: if a crash loses this record, the decision is only resent once more.
        if commits and transaction.refusals:
            transaction.failure = "; ".join(f"{name}: {reason}" for name, reason in transaction.refusals.items())
            self._refused[transaction.id] = transaction
            lazy = (Failed(transaction.id, transaction.failure),)
        elif commits:
            lazy = (Finished(transaction.id),)
        if lazy and is_decided_by_group(transaction.id):
            lazy = ()
            if transaction.participants and not transaction.failure:
                self.finished.append(transaction.id.id)
        return Effects(news=(transaction.news(final=True),), lazy=lazy)

    def _remember(self, transaction: Transaction) -> None:
        transaction.operations.clear()
        transaction.states = {}
        transaction.proposal = None
        self.ended[transaction.id] = transaction
        if len(self.ended) > RETAINED:
            identity, evicted = self.ended.popitem(last=False)
            if evicted.phase is Phase.COMMITTED and identity.number >= self._horizon:
                self._horizon = identity.number + 1

    # --- sending ---------------------------------------------------------------------------------

    def _tell(
        self, transaction: Transaction, whom: Mapping[AddressableReference, AddressableReference], now: float
    ) -> Outgoing:
        transaction.waiting = dict(whom)
        transaction.delay = self.config.resend_initial / 2
        self._again(transaction, now)
        return transaction.outgoing()

    def _again(self, transaction: Transaction, now: float) -> None:
        transaction.delay = min(transaction.delay * 2, self.config.resend_max)
        transaction.resend = now + transaction.delay
        self._set_timer(transaction)

    def _add(self, transaction: Transaction) -> None:
        self.transactions[transaction.id] = transaction
        self._set_timer(transaction)

    def make_room(self, others: int = 0) -> None:
        """Ensure capacity for one more transaction, beside ``others`` that the core does not have.

        An aborting one can be evicted: its participants will query. Raises :class:`TransactionRefused`.
        """
        if len(self._refused) >= _MAX_REFUSED:
            raise TransactionRefused(
                f"participants have refused {len(self._refused)} commits of {self.node}: reconcile those in "
                "coordinator.refused_commits, and call coordinator.forget() for each"
            )
        if len(self.transactions) + others < self.config.max_transactions:
            return
        for transaction in self.transactions.values():
            if transaction.phase is Phase.ABORTING:
                del self.transactions[transaction.id]
                self._remember(transaction)
                return
        reason = f"max_transactions ({self.config.max_transactions}) is reached; try again later"
        raise TransactionRefused(reason, retryable=True)

    # --- lookup ----------------------------------------------------------------------------------

    def _own(self, transaction_id: TransactionId) -> None:
        if transaction_id.coordinator != self.node:
            raise TransactionRefused(
                f"{transaction_id} is coordinated by {transaction_id.coordinator}, not {self.node}"
            )

    def _is_lost(self, transaction_id: TransactionId) -> bool:
        """Return whether the transaction belongs to another log, or to a run that this copy of the log lacks.

        That log may have had a commit decision, so presumed abort does not apply. The same holds for a Raft group's.
        """
        if is_decided_by_group(transaction_id):
            return self.get(transaction_id) is None
        return self.lacks_run(transaction_id)

    def lacks_run(self, transaction_id: TransactionId) -> bool:
        """Return whether the transaction has started under another log, or in a run that this copy of the log lacks."""
        if transaction_id.log_id != self.log_id:
            return transaction_id.log_id != 0
        return self.get(transaction_id) is None and is_of_lost_run(transaction_id, self.runs)

    def _find(self, transaction_id: TransactionId) -> Transaction | None:
        self._own(transaction_id)
        return self.transactions.get(transaction_id)

    def _known(self, transaction_id: TransactionId) -> Transaction:
        transaction = self._find(transaction_id)
        if transaction is not None:
            return transaction
        ended = self.get(transaction_id)
        raise TransactionRefused(
            f"the transaction {transaction_id} is unknown" if ended is None else f"{transaction_id} is {ended.state}"
        )

    @staticmethod
    def _participant(transaction: Transaction, reference: AddressableReference) -> AddressableReference:
        name = as_text(reference)
        if name not in transaction.participants:
            raise TransactionRefused(f"{name} is not a participant of {transaction.id}")
        return name

    def __repr__(self) -> str:
        return f"<CoordinatorCore {self.node}, {len(self.transactions)} transactions>"
