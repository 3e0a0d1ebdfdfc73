"""A node's two-phase commit participants as a sans-IO state machine: messages and time in, records and messages out.

Before it sends a yes vote, a participant logs both the vote and the state that the actor will have after a commit.
Until the decision arrives, the actor is locked and the transaction is in doubt. If no decision arrives, the participant
queries the coordinator.

A message may arrive again long after its transaction has committed, and must not apply the transaction a second time.
To detect such duplicates, the participant keeps a bounded history of its commits.

If a transaction is older than everything that the history retains, the participant cannot know whether it has committed
that transaction. So it votes no on the transaction's Prepare, and acknowledges its Commit or Abort without changing any
state.
"""

from __future__ import annotations

import heapq
from collections import Counter, deque
from enum import Enum
from itertools import count
from math import inf
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from orbit_net._base.lru import BoundedDict
from orbit_net._base.strict_json import read_json
from orbit_net._transports.transactions.core.behaviours import Behaviours
from orbit_net._transports.transactions.core.effects import Effects, Outgoing
from orbit_net._transports.transactions.core.history import History, ParticipantState
from orbit_net._transports.transactions.core.lock_table import Claim, LockTable, Place
from orbit_net._transports.transactions.core.messages import (
    PLAIN_YES,
    Acknowledge,
    QueryStatus,
    StateKind,
    TransactionState,
    TransactionVote,
    Vote,
)
from orbit_net._transports.transactions.core.read import asks_for_state, is_read
from orbit_net._transports.transactions.core.records import (
    Applied,
    Kept,
    Known,
    Stored,
    Undone,
    Voted,
    VoteRecord,
    store_state,
)
from orbit_net._transports.transactions.core.refusals import OwnRefusal, no_vote
from orbit_net._transports.transactions.core.texts import sendable
from orbit_net._transports.transactions.transaction_id import SHARED_QUERY_INTERVAL, as_text, is_manual, is_shared
from orbit_net.errors import TransactionRefused

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping, Sequence

    from orbit_net._transports.common.feature_settings import ParticipantConfig
    from orbit_net._transports.transactions.behaviour import Behaviour
    from orbit_net._transports.transactions.core.history import Name
    from orbit_net._transports.transactions.core.messages import TransactionOperation
    from orbit_net._transports.transactions.core.records import KeptRecord
    from orbit_net._transports.transactions.transaction_id import TransactionId
    from orbit_net.model import AddressableReference, NodeId


ParticipantEffects: TypeAlias = Effects[VoteRecord]

_DIGESTS: Final = 4_096
"""The latest manually sent Prepares whose operations are compared with those of a repetition."""


class _Order(Enum):
    """The coordinator's possible requests."""

    __hash__ = object.__hash__  # as for ParticipantState

    PREPARE = "prepare"
    COMMIT = "commit"
    ABORT = "abort"


class _Move(Enum):
    """The participant's possible reactions to a request."""

    DECIDE = "try the operations and vote"
    SAY_YES = "repeat the yes"
    SAY_NO = "vote no: the transaction has finished"
    APPLY = "commit"
    UNDO = "discard the prepared state"
    NOTE = "record the abort, since the Prepare may still arrive"
    ACKNOWLEDGE = "acknowledge a duplicate"
    REFUSE = "reject a request that contradicts the state"


_MOVES: Final[Mapping[tuple[ParticipantState, _Order], _Move]] = {
    (ParticipantState.UNKNOWN, _Order.PREPARE): _Move.DECIDE,
    (ParticipantState.UNKNOWN, _Order.COMMIT): _Move.REFUSE,
    (ParticipantState.UNKNOWN, _Order.ABORT): _Move.NOTE,
    (ParticipantState.PREPARED, _Order.PREPARE): _Move.SAY_YES,
    (ParticipantState.PREPARED, _Order.COMMIT): _Move.APPLY,
    (ParticipantState.PREPARED, _Order.ABORT): _Move.UNDO,
    (ParticipantState.COMMITTED, _Order.PREPARE): _Move.SAY_YES,
    (ParticipantState.COMMITTED, _Order.COMMIT): _Move.ACKNOWLEDGE,
    (ParticipantState.COMMITTED, _Order.ABORT): _Move.REFUSE,
    (ParticipantState.ABORTED, _Order.PREPARE): _Move.SAY_NO,
    (ParticipantState.ABORTED, _Order.COMMIT): _Move.REFUSE,
    (ParticipantState.ABORTED, _Order.ABORT): _Move.ACKNOWLEDGE,
    (ParticipantState.PAST, _Order.PREPARE): _Move.SAY_NO,
    (ParticipantState.PAST, _Order.COMMIT): _Move.ACKNOWLEDGE,
    (ParticipantState.PAST, _Order.ABORT): _Move.ACKNOWLEDGE,
}

_STATES: Final[Mapping[ParticipantState, StateKind]] = {
    ParticipantState.PREPARED: StateKind.PREPARED,
    ParticipantState.COMMITTED: StateKind.COMMITTED,
    ParticipantState.ABORTED: StateKind.ABORTED,
}


_STATE_SHARE: Final = 15 / 16
"""The part of a message that a state may fill. The rest is for the actor's key and the transaction's ID."""


class _Doubt:
    """An in-doubt transaction: its local actors, and when to query its coordinator next."""

    __slots__ = ("actors", "ask", "delay", "id", "since")

    def __init__(self, transaction_id: TransactionId, *, since: float, ask: float, delay: float) -> None:
        self.id = transaction_id
        self.since = since
        self.actors: dict[AddressableReference, None] = {}
        self.ask = ask
        self.delay = delay


class ParticipantCore:
    """The two-phase commit participants (actors) of one node, as a state machine without I/O or a clock.

    Methods take ``now``, a monotonic time in seconds, and return :class:`Effects`: the log records that the caller must
    persist and the messages that it must send. Actor keys must be in text form (:func:`as_text`).

    Args:
        node: This node's ID.
        config: Timeouts and limits.
        behaviours: The logic of each actor type. Entries may be added later.
        failed: Called with an unexpected exception of a behaviour, which counts as a no vote. It may re-raise.
        message_size: The limit of a message in bytes. A state may not grow beyond what one can carry.
    """

    def __init__(
        self,
        node: NodeId,
        config: ParticipantConfig,
        behaviours: Mapping[str, Behaviour],
        failed: Callable[[AddressableReference, BaseException], None] | None = None,
        message_size: float = inf,
    ) -> None:
        self.node = node
        self.config = config
        self.behaviours = behaviours
        self._logic = Behaviours(behaviours, failed or _only_exceptions, max_state=message_size * _STATE_SHARE)
        self._states: dict[AddressableReference, str] = {}
        self._replaced: dict[AddressableReference, deque[str | None]] = {}
        """The states before each one-phase commit that is not yet durable, oldest first."""
        self._votes: dict[Name, str | None] = {}
        self._digests: BoundedDict[Name, Counter[int]] = BoundedDict(_DIGESTS)
        self._locks = LockTable(config)
        self._doubts: dict[TransactionId, _Doubt] = {}
        self._history = History(config.remembered)
        self._timers: list[tuple[float, int, _Doubt]] = []
        self._order = count()
        self._admit: Callable[[AddressableReference, TransactionId], None] | None = None
        """Raises :class:`TransactionRefused` if the node may not vote for an actor now."""

    def recover(self, stored: Stored, now: float) -> ParticipantEffects:
        """Load a recovered log, and query the coordinators of its in-doubt transactions immediately."""
        self._states = dict(stored.states)
        self._history.recover(stored.applied, stored.horizons)
        for vote in stored.votes:
            self._hold((vote.actor, vote.transaction_id), vote.state, now, now)
        return self.tick(now)

    def admit_with(self, admit: Callable[[AddressableReference, TransactionId], None]) -> None:
        """Set the callback that runs before each vote. Its :class:`TransactionRefused` becomes a no vote."""
        self._admit = admit

    # --- queries ---------------------------------------------------------------------------------

    @property
    def states(self) -> Mapping[AddressableReference, str]:
        """The committed states as JSON. An actor that has only its initial state is absent."""
        return self._states

    @property
    def votes(self) -> Mapping[Name, str | None]:
        """The in-doubt votes, each with its prepared state, or with None for a read."""
        return self._votes

    @property
    def history(self) -> History:
        """The finished transactions that are retained."""
        return self._history

    def is_locked(self, actor: AddressableReference) -> bool:
        """Return whether a transaction holds an actor's lock."""
        return self._locks.holder(actor) is not None

    @property
    def has_waiters(self) -> bool:
        """Whether a transaction waits for a lock."""
        return self._locks.has_waiters

    def state(self, actor: AddressableReference) -> Any:
        """Return a copy of an actor's committed state, without the one-phase commits that a crash could undo."""
        replaced = self._replaced.get(as_text(actor))
        return read_json(self.text(actor) if replaced is None else self._logic.text(as_text(actor), replaced[0]))

    def text(self, actor: AddressableReference) -> str:
        """Return an actor's committed state as JSON text. Reveal it only after all earlier records are durable."""
        actor = as_text(actor)
        return self._logic.text(actor, self._states.get(actor))

    def standing(self, actor: AddressableReference, transaction_id: TransactionId) -> ParticipantState:
        """Return whether a transaction is unknown, prepared, committed, aborted or too old to tell at one actor."""
        name = (actor, transaction_id)
        return ParticipantState.PREPARED if name in self._votes else self._history.standing(name)

    def status(self, actor: AddressableReference, transaction_id: TransactionId) -> TransactionState | None:
        """Return a transaction's state at one actor, for a status query, or None if the actor does not know it.

        Send the result only after the log records of all earlier effects are durable.
        """
        kind = _STATES.get(self.standing(as_text(actor), transaction_id))
        return None if kind is None else TransactionState(kind)

    def actors_of(self, transaction_id: TransactionId) -> list[AddressableReference]:
        """Return the local actors that have prepared a transaction or still retain its outcome."""
        doubt = self._doubts.get(transaction_id)
        return [*(doubt.actors if doubt else ()), *self._history.actors_of(transaction_id)]

    @property
    def in_doubt(self) -> int:
        """The number of transactions that wait for their coordinator's decision."""
        return len(self._doubts)

    @property
    def in_doubt_transactions(self) -> list[TransactionId]:
        """The IDs of the in-doubt transactions."""
        return list(self._doubts)

    def is_left_alone(self, transaction_id: TransactionId) -> bool:
        """Return whether a prepared transaction has waited unusually long for its coordinator's decision.

        That is the case once the backoff between status queries to the coordinator has reached ``config.ask_max``.
        """
        doubt = self._doubts.get(transaction_id)
        return doubt is not None and doubt.delay >= self.config.ask_max

    # --- moving states ---------------------------------------------------------------------------

    def export(self) -> Stored:
        """Return a copy of the committed states and the history, without the votes."""
        return Stored(dict(self._states), (), *self._history.export())

    def merge(self, stored: Stored) -> Effects[KeptRecord]:
        """Add committed states and history that another node has exported. A state that is REMOVED is deleted."""
        for actor, text in stored.states.items():
            store_state(self._states, actor, text)
        pruned = self._history.merge(stored.applied, stored.horizons)
        kept = (Kept(*each) for each in stored.states.items())
        return Effects(records=(*pruned, *kept, *(Known(*name) for name in stored.applied)))

    # --- one phase -------------------------------------------------------------------------------

    def could_vote(self, actor: AddressableReference, transaction_id: TransactionId, *, shared: bool) -> bool:
        """Return whether a new transaction would be admitted to an actor, and get its lock immediately."""
        if not self._locks.is_free(Claim((actor, transaction_id), (), shared, inf)):
            return False
        try:
            if self._admit is not None:
                self._admit(actor, transaction_id)
        except TransactionRefused:
            return False
        return True

    def commit_in_one_phase(
        self, operations: Mapping[AddressableReference, Sequence[TransactionOperation]]
    ) -> tuple[dict[AddressableReference, TransactionVote], tuple[Kept, ...]]:
        """Vote on the operations of actors that :meth:`could_vote`, and apply them if all votes are yes.

        Returns the votes, and the records of the new states. Write those atomically, then call :meth:`confirm`.
        """
        votes, records = {}, []
        is_refused = False
        for actor, own in operations.items():
            try:
                before, after = self._logic.attempt(actor, self._states.get(actor), own)
            except TransactionRefused as error:
                is_refused, is_own = True, isinstance(error, OwnRefusal)
                votes[actor] = no_vote(sendable(str(error)), retryable=error.retryable, is_refusal=is_own)
                continue
            votes[actor] = TransactionVote.yes(before) if asks_for_state(own) else PLAIN_YES
            if after is not None:
                records.append(Kept(actor, after))
        if is_refused:
            return votes, ()
        for record in records:
            self._replaced.setdefault(record.actor, deque()).append(self._states.get(record.actor))
            store_state(self._states, record.actor, record.state)
        return votes, tuple(records)

    def confirm(self, records: Iterable[Kept]) -> None:
        """Note that the records of the oldest unconfirmed :meth:`commit_in_one_phase` are durable."""
        for record in records:
            replaced = self._replaced[record.actor]
            replaced.popleft()
            if not replaced:
                del self._replaced[record.actor]

    # --- requests --------------------------------------------------------------------------------

    def prepare(
        self,
        actor: AddressableReference,
        transaction_id: TransactionId,
        operations: Sequence[TransactionOperation],
        now: float,
    ) -> ParticipantEffects:
        """Prepare a transaction's operations on one actor, and vote on them.

        The vote is among the returned messages. A later call returns it instead if another transaction has locked the
        actor.
        """
        actor = as_text(actor)
        name = (actor, transaction_id)
        move = _MOVES[self.standing(actor, transaction_id), _Order.PREPARE]
        if not transaction_id.log_id and move is not _Move.SAY_NO and self._is_another_prepare(name, operations):
            reason = f"{actor} has had a Prepare of {transaction_id} with other operations: send them all in one"
            return Effects(after=(_vote(name, no_vote(reason)),))
        match move:
            case _Move.DECIDE:
                return self._decide(name, operations, now)
            case _Move.SAY_YES:
                return Effects(after=(self._yes(name, operations),))
            case _:
                return Effects(after=(_vote(name, self._history.no_vote(name)),))

    def _is_another_prepare(self, name: Name, operations: Sequence[TransactionOperation]) -> bool:
        """Return whether a Prepare has an operation that the first one lacked. A yes would drop that."""
        digests = Counter(hash((each.operation_type, _frozen(each.operation_data))) for each in operations)
        first = self._digests[name] = self._digests.get(name, digests)
        return not digests <= first

    def commit(self, actor: AddressableReference, transaction_id: TransactionId, now: float) -> ParticipantEffects:
        """Commit a prepared transaction on one actor."""
        return self._obey((as_text(actor), transaction_id), _Order.COMMIT, "", now)

    def abort(
        self, actor: AddressableReference, transaction_id: TransactionId, reason: str, now: float
    ) -> ParticipantEffects:
        """Abort a transaction on one actor."""
        return self._obey((as_text(actor), transaction_id), _Order.ABORT, reason or "aborted", now)

    def on_status(self, transaction_id: TransactionId, state: TransactionState, now: float) -> ParticipantEffects:
        """Commit or abort an in-doubt transaction as its coordinator reports. An undecided state changes nothing."""
        # Ignore a duplicate response. After "still preparing", the query is repeated later.
        doubt = self._doubts.get(transaction_id)
        if doubt is None or not (state.kind.commits or state.kind.aborts):
            return Effects()
        order = _Order.COMMIT if state.kind.commits else _Order.ABORT
        reason = state.details or "aborted by its coordinator"
        effects: ParticipantEffects = Effects()
        for actor in list(doubt.actors):
            effects = effects.then(self._obey((actor, transaction_id), order, reason, now))
        return effects

    def _obey(self, name: Name, order: _Order, reason: str, now: float) -> ParticipantEffects:
        """Execute a decision, then let the transactions that waited for the actor vote."""
        return self._hand_over(name[0], self._carry_out(name, order, reason, now), now)

    def _hand_over(self, actor: AddressableReference, effects: ParticipantEffects, now: float) -> ParticipantEffects:
        while (claim := self._locks.pop(actor, now)) is not None:
            effects = effects.then(self._vote_on(claim, now))
        return effects

    def _carry_out(self, name: Name, order: _Order, reason: str, now: float) -> ParticipantEffects:
        standing = self.standing(*name)
        held = None if standing is ParticipantState.PREPARED else self._locks.holder(name[0])
        if held is not None and str(held) == str(name[1]) and held.created_at != name[1].created_at:
            error = f"{name[0]} has prepared {held} with created_at={held.created_at}, which is part of the ID"
            return Effects(after=(_acknowledgement(name, error),))
        match _MOVES[standing, order]:
            case _Move.APPLY:
                return self._apply(name, now)
            case _Move.UNDO:
                # The record is lazy: if a crash loses it, the vote is in doubt again, and presumed abort resolves it.
                self._release(name, now)
                self._history.abort(name, reason)
                return Effects(now=(_acknowledgement(name),), lazy=(Undone(*name),))
            case _Move.NOTE:
                self._history.abort(name, reason)
                waited = self._locks.withdraw(name) is not None
                after = (_vote(name, no_vote(reason)),) if waited else ()
                return Effects(now=(_acknowledgement(name),), after=after)
            case _Move.ACKNOWLEDGE:
                return Effects(after=(_acknowledgement(name),))
            case _:
                error = f"{name[0]} cannot {order.value} {name[1]}: its local state is {standing.value}"
                return Effects(after=(_acknowledgement(name, error),))

    # --- voting and committing -------------------------------------------------------------------

    def _decide(self, name: Name, operations: Sequence[TransactionOperation], now: float) -> ParticipantEffects:
        if self._locks.waits(name):
            return Effects()  # a duplicate of a Prepare that is waiting for the lock
        claim = Claim(
            name, tuple(operations), shared=all(map(is_read, operations)), until=now + self.config.lock_timeout
        )
        match self._locks.claim(claim, now):
            case Place.FIRST:
                return self._vote_on(claim, now)
            case Place.WAITING:
                return Effects()
            case Place.REFUSED:
                return self._refuse(name, f"{name[0]} is locked by {self._locks.holder(name[0])}", retryable=True)

    def _refuse(self, name: Name, reason: str, *, retryable: bool = False, is_own: bool = False) -> ParticipantEffects:
        # This ID can never succeed, and a program that sends Prepare itself may repeat it while the vote is retryable.
        self._history.abort(name, reason, retryable=retryable and not is_manual(name[1]), is_refusal=is_own)
        return Effects(after=(_vote(name, no_vote(reason, retryable=retryable, is_refusal=is_own)),))

    def _vote_on(self, claim: Claim, now: float) -> ParticipantEffects:
        """Vote on a transaction that has been granted the lock."""
        name = actor, transaction_id = claim.name
        if self._locks.is_spent(name):  # checked now, not on arrival: it may have waited since
            return self._refuse(name, f"{transaction_id.coordinator} has too many in-doubt votes", retryable=True)
        try:
            if self._admit is not None:
                self._admit(actor, transaction_id)
            _, state = self._logic.attempt(actor, self._states.get(actor), claim.operations)
        except TransactionRefused as error:
            return self._refuse(name, str(error), retryable=error.retryable, is_own=isinstance(error, OwnRefusal))
        # Lock before the record is durable, since another Prepare may arrive meanwhile. The vote is sent only after it.
        self._hold(name, state, now, now + self.config.ask_initial)
        return Effects(records=(Voted(actor, transaction_id, state),), after=(self._yes(name, claim.operations),))

    def _yes(self, name: Name, operations: Sequence[TransactionOperation]) -> Outgoing:
        """Return a yes vote, with the actor's state if that was requested. The lock keeps the state unchanged."""
        return _vote(name, TransactionVote.yes(self.text(name[0])) if asks_for_state(operations) else PLAIN_YES)

    def _apply(self, name: Name, now: float) -> ParticipantEffects:
        actor, transaction_id = name
        state = self._release(name, now)
        store_state(self._states, actor, state)
        lazy = self._history.apply(name)
        return Effects(records=(Applied(actor, transaction_id),), after=(_acknowledgement(name),), lazy=lazy)

    # --- in-doubt transactions -------------------------------------------------------------------

    def _hold(self, name: Name, state: str | None, now: float, ask: float) -> None:
        """Lock the actor until the decision arrives."""
        actor, transaction_id = name
        self._votes[name] = state
        self._locks.hold(name, state)
        doubt = self._doubts.get(transaction_id)
        if doubt is None:
            doubt = _Doubt(transaction_id, since=now, ask=ask, delay=self.config.ask_initial)
            self._doubts[transaction_id] = doubt
            heapq.heappush(self._timers, (doubt.ask, next(self._order), doubt))
        doubt.actors[actor] = None

    def _release(self, name: Name, now: float) -> str | None:
        """Unlock the actor and return its prepared state."""
        actor, transaction_id = name
        state = self._votes.pop(name)
        doubt = self._doubts[transaction_id]
        self._locks.release(name, state, now - doubt.since)
        del doubt.actors[actor]
        if not doubt.actors:
            del self._doubts[transaction_id]
        return state

    def due(self) -> float | None:
        """Return the time of the next lock timeout or status query, when :meth:`tick` must be called, or None."""
        timers = self._timers
        while timers and not timers[0][2].actors:
            heapq.heappop(timers)
        ask, late = timers[0][0] if timers else None, self._locks.due()
        if ask is None or late is None:
            return late if ask is None else ask
        return min(ask, late)

    def tick(self, now: float) -> ParticipantEffects:
        """Reject the lock requests that have timed out, and query the coordinators of in-doubt transactions."""
        effects: ParticipantEffects = Effects()
        for name in self._locks.late(now):
            reason = f"{name[0]} is locked by {self._locks.holder(name[0])}"
            effects = self._hand_over(name[0], effects.then(self._refuse(name, reason, retryable=True)), now)
        questions = []
        while (due := self.due()) is not None and due <= now:
            doubt = heapq.heappop(self._timers)[2]
            questions.append(Outgoing(QueryStatus(doubt.id), node=doubt.id.coordinator))
            if is_shared(doubt.id):  # no backoff, so the delay only measures how long it has waited
                doubt.ask = now + min(doubt.delay, SHARED_QUERY_INTERVAL)
                doubt.delay = min(doubt.delay + SHARED_QUERY_INTERVAL, self.config.ask_max)
            else:
                doubt.ask = now + doubt.delay
                doubt.delay = min(doubt.delay * 2, self.config.ask_max)
            heapq.heappush(self._timers, (doubt.ask, next(self._order), doubt))
        return effects.then(Effects(now=tuple(questions)))

    def __repr__(self) -> str:
        return f"<ParticipantCore {self.node}, {len(self._states)} actors, {len(self._doubts)} in doubt>"


def _only_exceptions(actor: AddressableReference, error: BaseException) -> None:
    """Re-raise anything that is not an :class:`Exception`."""
    if not isinstance(error, Exception):
        raise error


def _vote(name: Name, vote: TransactionVote) -> Outgoing:
    return Outgoing(Vote(name[1], name[0], vote), node=name[1].coordinator)


def _acknowledgement(name: Name, error: str | None = None) -> Outgoing:
    return Outgoing(Acknowledge(name[1], name[0], error is None, error), node=name[1].coordinator)


def _frozen(value: Any) -> object:
    """Return a hashable form of a JSON value, in which the order of keys does not count and 1.0 is 1."""
    if isinstance(value, dict):
        return frozenset((key, _frozen(item)) for key, item in value.items())
    if isinstance(value, list | tuple):
        return tuple(map(_frozen, value))
    return repr(int(value) if isinstance(value, float) and value.is_integer() else value)  # hash(-1) is hash(-2)
