"""The coordinator of two-phase commit: messages and time in, records and messages out.

No I/O, no clock, no chance. *Theory of operation* (presumed abort, after Mohan, Lindsay and Obermarck, 1986):

A transaction collects operations, asks every participant to prepare, and commits if all vote yes. That decision is a
record in the log before anybody hears of it, and stays there until everybody has carried it out. An abort leaves no
record: a transaction that nobody knows is aborted, so a coordinator that crashes before its decision has aborted, and
whoever asks is told so. Both decisions are repeated until they are acknowledged; after a crash those in the log are.
"""

from __future__ import annotations

import heapq
from collections import OrderedDict
from itertools import count
from typing import TYPE_CHECKING, Final, TypeAlias

from orbit_net._base.deprecation import RenamedMember, renamed_keywords
from orbit_net._base.public import set_module
from orbit_net._cluster.transactions.core.messages import Abort, StateKind, TransactionState, VoteKind
from orbit_net._cluster.transactions.core.records import Decided, DecisionRecord, Failed, Finished, stored_decisions
from orbit_net._cluster.transactions.core.step import Outgoing, Step
from orbit_net._cluster.transactions.core.transaction import Event, Phase, Transaction
from orbit_net._cluster.transactions.transaction_id import as_text
from orbit_net.errors import TransactionRefused

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping

    from orbit_net._cluster.transactions.core.config import TransactionConfig
    from orbit_net._cluster.transactions.core.messages import Acknowledge, TransactionOperation, Vote
    from orbit_net._cluster.transactions.core.records import StoredDecisions
    from orbit_net._cluster.transactions.core.step import News
    from orbit_net._cluster.transactions.transaction_id import TransactionId
    from orbit_net.model import AddressableReference, NodeId


class ActorQueues:
    """A queue for each actor. A transaction whose turn it is stands first in all of its queues.

    A takes x and y, B takes y and z: they enter all of their queues at one stroke, so what is before another in one
    queue is before it in each, and nobody waits in a circle.
    """

    def __init__(self) -> None:
        self._queues: dict[AddressableReference, dict[TransactionId, None]] = {}
        self._behind: dict[TransactionId, int] = {}
        """In how many of its queues a transaction is not the first."""

    def enter(self, transaction_id: TransactionId, actors: Iterable[AddressableReference]) -> bool:
        """Enter the queues of some actors; return whether it is the first in all of them."""
        behind = 0
        for actor in actors:
            queue = self._queues.setdefault(actor, {})
            behind += bool(queue)
            queue[transaction_id] = None
        if behind:
            self._behind[transaction_id] = behind
        return not behind

    def leave(self, transaction_id: TransactionId, actors: Iterable[AddressableReference]) -> Iterator[TransactionId]:
        """Leave some queues, if it is in them, and yield the transactions whose turn it is now."""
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

    def __repr__(self) -> str:
        return f"<ActorQueues of {len(self._queues)}, {len(self._behind)} waiting>"


CoordinatorStep: TypeAlias = Step[DecisionRecord]

_SUPERSEDED: Final = 256
"""Timers that count no more and are kept, beside one for each transaction, until they are cleared away."""
_UNDECIDED: Final = (Phase.ACTIVE, Phase.QUEUED, Phase.PREPARING)
_NUMBERS: Final = 40
"""Bits of the numbers that one opening of a log has to give: a million a second for twelve days, and then the next."""
_REMEMBERED: Final = 1_000
"""Ended transactions whose end can still be asked for."""


@set_module("orbit_net.transactions")
class CoordinatorCore:
    """All transactions that one node coordinates; ``now`` is any clock in seconds that does not go back.

    What a method returns is to be done as :class:`Step` says. ``transactions`` are those that are not ended.
    """

    # Deprecated names.
    look = RenamedMember("get")

    def __init__(self, node: NodeId, config: TransactionConfig) -> None:
        self.node = node
        self.config = config
        self.log_id = 0
        self.transactions: OrderedDict[TransactionId, Transaction] = OrderedDict()
        self.ended: OrderedDict[TransactionId, Transaction] = OrderedDict()
        self._timers: list[tuple[float, int, Transaction]] = []
        self._order = count()
        self._numbers = count(1)
        self._queues = ActorQueues()

    # --- its owner -------------------------------------------------------------------------------

    def next_number(self) -> int:
        """Return what is larger than all numbers that were given with this log, whatever became of the clock.

        Only how often the log was opened is on disk; what an opening gives is above what all earlier ones gave.
        """
        return next(self._numbers)

    def begin(self, transaction_id: TransactionId, now: float, timeout: float | None = None) -> None:
        """Know a new transaction, whose votes may take ``timeout`` seconds.

        Raises :class:`TransactionRefused` for the id of another node, one that is known, and one too many.
        """
        self._own(transaction_id)
        if transaction_id in self.transactions or transaction_id in self.ended:
            raise TransactionRefused(f"the transaction {transaction_id} is known already")
        self._make_room()
        config = self.config
        chosen = config.timeout if timeout is None else timeout
        self._add(Transaction(transaction_id, timeout=chosen, deadline=now + config.idle_timeout, now=now))

    def add_operation(self, transaction_id: TransactionId, operation: TransactionOperation) -> None:
        """Add one operation. Raises :class:`TransactionRefused` once it is being committed, and beyond the limit."""
        transaction = self._known(transaction_id)
        if transaction.phase is not Phase.ACTIVE:
            raise TransactionRefused(f"the transaction {transaction_id} is {transaction.phase.value} already")
        if len(transaction.operations) >= self.config.max_operations:
            raise TransactionRefused(f"the transaction {transaction_id} has {self.config.max_operations} operations")
        transaction.add(operation)

    def commit(self, transaction_id: TransactionId, now: float) -> CoordinatorStep:
        """Ask the participants, once those are decided that came before and want some of the same.

        Raises :class:`TransactionRefused` without operations, and at the second time.
        """
        transaction = self._known(transaction_id)
        if not transaction.operations:
            raise TransactionRefused(f"the transaction {transaction_id} has no operations")
        transaction.enter(Event.ASKED, now)
        if self._queues.enter(transaction_id, transaction.participants):
            return Step(now=(self._ask(transaction, now),))
        transaction.deadline = transaction.resend = now + self.config.lock_timeout
        self._set_timer(transaction)
        return Step()

    def _ask(self, transaction: Transaction, now: float) -> Outgoing:
        """It is its turn: have the participants vote."""
        transaction.enter(Event.FIRST, now)
        transaction.deadline = now + transaction.timeout
        return self._tell(transaction, transaction.participants, now)

    def _next(self, transaction: Transaction, now: float) -> tuple[Outgoing, ...]:
        """A transaction is decided: let those ask that have waited for it.

        To be said behind the decision. What overtakes that meets the lock of the participant, and waits or comes again.
        """
        turns = self._queues.leave(transaction.id, transaction.participants)
        return tuple(self._ask(self.transactions[turn], now) for turn in turns)

    def abort(self, transaction_id: TransactionId, reason: str, now: float) -> CoordinatorStep:
        """Give a transaction up. Raises :class:`TransactionRefused` once it is decided to commit."""
        transaction = self._known(transaction_id)
        # It is being done already, for whatever reason.
        if transaction.phase is Phase.ABORTING:
            return Step()
        return self._abort(transaction, Event.DROPPED, reason, now)

    # --- its participants ------------------------------------------------------------------------

    def vote(self, vote: Vote, now: float, *, sender: NodeId | None = None) -> CoordinatorStep:
        """Take a vote that came from the node ``sender``.

        Raises :class:`TransactionRefused` from one who takes no part, or was not asked.
        """
        transaction = self._find(vote.transaction_id)
        yes = vote.vote.kind is VoteKind.YES
        if transaction is None:
            ended = self.ended.get(vote.transaction_id)
            # A no has aborted by itself. A late copy of a yes that was counted has been told to commit, and must not be
            # told to abort now.
            if not yes or (ended is not None and ended.phase is Phase.COMMITTED) or self._is_lost(vote.transaction_id):
                return Step()
            # A was asked, and the coordinator crashed before its decision: it knows nothing of the transaction now, and
            # A, which has voted yes, is locked until somebody tells it. Without a record nobody can have been told that
            # it commits, so abort is the one answer that is right (presumed abort).
            reason = "its coordinator does not know the transaction: presumed aborted"
            return Step(after=(Outgoing(Abort(vote.transaction_id, reason), (vote.participant,), sender),))
        name = self._participant(transaction, vote.participant)
        if transaction.phase in (Phase.ACTIVE, Phase.QUEUED):
            raise TransactionRefused(f"{name} was not asked to prepare {vote.transaction_id}")
        if transaction.phase is Phase.ABORTING and yes:
            # The abort overtook the Prepare, or was lost: whatever was acknowledged, this one is locked now.
            transaction.waiting[name] = transaction.participants[name]
            return Step(now=(Outgoing(transaction.message(), (transaction.participants[name],)),))
        if transaction.phase is not Phase.PREPARING:
            return Step()
        if vote.vote.kind is VoteKind.UNCERTAIN:
            if name not in transaction.uncertain:
                transaction.uncertain += (name,)
            return Step()
        if not yes:
            transaction.vetoes.add(name)
            transaction.retryable = vote.vote.retryable
            return self._abort(transaction, Event.VETOED, f"{name} votes {vote.vote}", now)
        transaction.agree(name, vote.vote.state, sender)
        return Step() if transaction.waiting else self._decide(transaction, now)

    def acknowledge(self, acknowledge: Acknowledge, now: float) -> CoordinatorStep:
        """Take an acknowledgement. Raises :class:`TransactionRefused` from one who takes no part."""
        transaction = self._find(acknowledge.transaction_id)
        if transaction is None:
            return Step()
        name = self._participant(transaction, acknowledge.participant)
        # A copy of an acknowledgement, or the answer to what was said before the decision.
        if transaction.phase not in (Phase.COMMITTING, Phase.ABORTING) or name not in transaction.waiting:
            return Step()
        del transaction.waiting[name]
        if not acknowledge.success:
            transaction.refusals[name] = acknowledge.error or "no reason given"
        return Step() if transaction.waiting else self._finish(transaction, now)

    def undelivered(
        self,
        transaction_id: TransactionId,
        participant: AddressableReference,
        reason: str,
        now: float,
        *,
        retryable: bool = False,
    ) -> CoordinatorStep:
        """Take notice that a message did not reach a participant, retries included: before the decision, abort.

        The abort is ``retryable`` if the participant may be reachable later, as after a restart.
        """
        transaction = self._find(transaction_id)
        if transaction is None or transaction.phase is not Phase.PREPARING:
            return Step()
        # Its vote came by another way: it was reached after all, and only the answer to this message was lost.
        if as_text(participant) not in transaction.waiting:
            return Step()
        transaction.retryable = retryable
        return self._abort(transaction, Event.VETOED, f"{participant} cannot be asked: {reason}", now)

    def status(self, transaction_id: TransactionId) -> TransactionState:
        """Return how a transaction stands; one that is not known is aborted. Raises for the id of another node.

        One of another log is UNKNOWN: that log may have had a decision. To be told to others as a message of
        :attr:`Step.after` is.
        """
        self._own(transaction_id)
        transaction = self.get(transaction_id)
        if self._is_lost(transaction_id):
            return TransactionState(StateKind.UNKNOWN, "the log that its coordinator had then is gone")
        if transaction is None:
            return TransactionState(StateKind.ABORTED, "the coordinator does not know it: presumed aborted")
        return transaction.state

    def get(self, transaction_id: TransactionId) -> Transaction | None:
        """Return a transaction that is not ended, or ended lately."""
        return self.transactions.get(transaction_id) or self.ended.get(transaction_id)

    # --- time, and what was before ---------------------------------------------------------------

    def due(self) -> float | None:
        """Return when :meth:`tick` has something to do, or None while there is nothing."""
        timers = self._timers
        while timers and not self._counts(timers[0]):
            heapq.heappop(timers)
        return timers[0][0] if timers else None

    def _counts(self, timer: tuple[float, int, Transaction]) -> bool:
        """Whether a timer is not superseded by a later one, or by the end of its transaction."""
        due, _, transaction = timer
        return transaction.due == due and transaction.id in self.transactions

    def _set_timer(self, transaction: Transaction) -> None:
        heapq.heappush(self._timers, (transaction.due, next(self._order), transaction))
        # Those of a minute hence would hold what has ended long ago.
        # Twice, so that what clearing costs is spread over as many timers as it goes through.
        if len(self._timers) > 2 * len(self.transactions) + _SUPERSEDED:
            self._timers = [timer for timer in self._timers if self._counts(timer)]
            heapq.heapify(self._timers)

    def tick(self, now: float) -> CoordinatorStep:
        """Let time pass: give up what is late, and repeat what was not answered."""
        messages: list[Outgoing] = []
        decisions: list[Outgoing] = []
        news: list[News] = []
        while (due := self.due()) is not None and due <= now:
            _, _, transaction = heapq.heappop(self._timers)
            if transaction.phase in _UNDECIDED and transaction.deadline <= now:
                transaction.timed_out = True
                transaction.retryable = transaction.phase is Phase.QUEUED
                step = self._abort(transaction, Event.LATE, self._lateness(transaction), now)
                messages += step.now
                news += step.news
            else:
                # The decision may not be durable yet.
                (decisions if transaction.phase is Phase.COMMITTING else messages).append(transaction.outgoing())
                self._again(transaction, now)
        return Step(now=tuple(messages), after=tuple(decisions), news=tuple(news))

    def _lateness(self, transaction: Transaction) -> str:
        if transaction.phase is Phase.ACTIVE:
            return f"it was not committed within {self.config.idle_timeout:g} s"
        if transaction.phase is Phase.QUEUED:
            return f"others had its actors for {self.config.lock_timeout:g} s"
        silent = ", ".join(str(name) for name in transaction.waiting if name not in transaction.uncertain)
        uncertain = ", ".join(str(name) for name in transaction.waiting if name in transaction.uncertain)
        causes = silent and f"no vote of {silent}", uncertain and f"only UNCERTAIN votes of {uncertain}"
        return f"{' and '.join(filter(None, causes))} within {transaction.timeout:g} s"

    @renamed_keywords(records="stored")
    def recover(self, stored: StoredDecisions | Iterable[Decided | Failed], now: float) -> CoordinatorStep:
        """Go on with what the log holds: tell the participants of each decision again."""
        stored = stored_decisions(stored)
        self.log_id = stored.log_id
        self._numbers = count((stored.opened << _NUMBERS) + 1)
        messages = []
        for record in stored.decisions:
            # Without operations: the votes were counted before the crash, and what is left is to tell.
            transaction = Transaction(record.transaction_id, timeout=0.0, deadline=now, now=now)
            # Nothing is left to tell; it is kept for whoever asks how it ended.
            if isinstance(record, Failed):
                transaction.phase = Phase.COMMITTED
                transaction.failure = record.reason
                self._remember(transaction)
                continue
            transaction.phase = Phase.COMMITTING
            transaction.participants = {as_text(reference): reference for reference in record.participants}
            self._add(transaction)
            messages.append(self._tell(transaction, transaction.participants, now))
        return Step(now=tuple(messages))

    # --- decisions -------------------------------------------------------------------------------

    def _decide(self, transaction: Transaction, now: float) -> CoordinatorStep:
        """Commit: persist it, then say it."""
        transaction.enter(Event.AGREED, now)
        return Step(
            records=(Decided(transaction.id, tuple(transaction.participants.values())),),
            after=(self._tell(transaction, transaction.participants, now), *self._next(transaction, now)),
            news=(transaction.news(final=False),),
        )

    def _abort(self, transaction: Transaction, event: Event, reason: str, now: float) -> CoordinatorStep:
        transaction.enter(event, now)
        transaction.reason = reason
        turns = self._next(transaction, now)
        # Who votes no has aborted by itself, and holds nothing. The others are told although their vote may be on its
        # way: to be told twice is harmless, and to be locked is not.
        prepared = {
            name: reference for name, reference in transaction.participants.items() if name not in transaction.vetoes
        }
        if transaction.phase is Phase.ABORTED or not prepared:
            return self._finish(transaction, now).then(Step(now=turns))
        message = self._tell(transaction, prepared, now)
        return Step(now=(message, *turns), news=(transaction.news(final=False),))

    def _finish(self, transaction: Transaction, now: float) -> CoordinatorStep:
        """All have done what they were told, or never will: forget it."""
        commits = transaction.phase is Phase.COMMITTING
        if transaction.phase is not Phase.ABORTED:
            transaction.enter(Event.DONE, now)
        transaction.waiting.clear()
        del self.transactions[transaction.id]
        self._remember(transaction)
        lazy: tuple[DecisionRecord, ...] = ()
        # Lazy: should the record be lost in a crash, the decision is told once more, and acknowledged once more.
        if commits and transaction.refusals:
            transaction.failure = "; ".join(f"{name}: {reason}" for name, reason in transaction.refusals.items())
            lazy = (Failed(transaction.id, transaction.failure),)
        elif commits:
            lazy = (Finished(transaction.id),)
        return Step(news=(transaction.news(final=True),), lazy=lazy)

    def _remember(self, transaction: Transaction) -> None:
        transaction.operations.clear()
        transaction.states = {}
        self.ended[transaction.id] = transaction
        if len(self.ended) > _REMEMBERED:
            self.ended.popitem(last=False)

    # --- telling ---------------------------------------------------------------------------------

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

    def _make_room(self) -> None:
        """Have room for one more. What is aborting can be forgotten: those who still wait will ask."""
        if len(self.transactions) < self.config.max_transactions:
            return
        for transaction in self.transactions.values():
            if transaction.phase is Phase.ABORTING:
                del self.transactions[transaction.id]
                self._remember(transaction)
                return
        raise TransactionRefused(f"{self.config.max_transactions} transactions are under way; try again later")

    # --- finding ---------------------------------------------------------------------------------

    def _own(self, transaction_id: TransactionId) -> None:
        if transaction_id.coordinator != self.node:
            raise TransactionRefused(
                f"{transaction_id} is coordinated by {transaction_id.coordinator}, not {self.node}"
            )

    def _is_lost(self, transaction_id: TransactionId) -> bool:
        """Whether it was coordinated with another log: then that it is not known here does not say that it is aborted.

        A participant has voted yes, the decision to commit was told to others, and the coordinator's disk was replaced.
        """
        return transaction_id.log_id not in (0, self.log_id)

    def _find(self, transaction_id: TransactionId) -> Transaction | None:
        self._own(transaction_id)
        return self.transactions.get(transaction_id)

    def _known(self, transaction_id: TransactionId) -> Transaction:
        transaction = self._find(transaction_id)
        if transaction is not None:
            return transaction
        ended = self.ended.get(transaction_id)
        raise TransactionRefused(
            f"the transaction {transaction_id} is not known" if ended is None else f"{transaction_id} is {ended.state}"
        )

    @staticmethod
    def _participant(transaction: Transaction, reference: AddressableReference) -> AddressableReference:
        name = as_text(reference)
        if name not in transaction.participants:
            raise TransactionRefused(f"{name} takes no part in {transaction.id}")
        return name

    def __repr__(self) -> str:
        return f"<CoordinatorCore {self.node}, {len(self.transactions)} transactions>"
