"""The participants of two-phase commit on one node: messages and time in, records and messages out.

No I/O, no clock, no chance. *Theory of operation*: a yes is a record before it is said, with the state that the actor
has if the transaction commits; from then on the actor is locked and the transaction in doubt until its coordinator says
how it ends, and who hears nothing asks. What was applied is remembered, so that a late duplicate is not taken for a new
transaction; of each coordinator only the newest are, and whatever is older than the oldest of these is refused.
"""

from __future__ import annotations

import heapq
from enum import Enum
from itertools import count
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from orbit_net._base.deprecation import RenamedMember
from orbit_net._base.public import set_module
from orbit_net._base.strict_json import read_json
from orbit_net._cluster.transactions.core.history import History, Standing
from orbit_net._cluster.transactions.core.lock_table import Claim, LockTable, Place
from orbit_net._cluster.transactions.core.messages import (
    Acknowledge,
    QueryStatus,
    StateKind,
    TransactionState,
    TransactionVote,
    Vote,
    json_of,
)
from orbit_net._cluster.transactions.core.read import asks_for_state, check_unchanged, is_read
from orbit_net._cluster.transactions.core.records import (
    Applied,
    Kept,
    KeptRecord,
    Known,
    Stored,
    Undone,
    Voted,
    VoteRecord,
)
from orbit_net._cluster.transactions.core.step import Outgoing, Step
from orbit_net._cluster.transactions.transaction_id import as_text
from orbit_net.errors import InvocationFailed, TransactionRefused

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from orbit_net._cluster.transactions.behaviour import Behaviour
    from orbit_net._cluster.transactions.core.config import ParticipantConfig
    from orbit_net._cluster.transactions.core.history import Name
    from orbit_net._cluster.transactions.core.messages import TransactionOperation
    from orbit_net._cluster.transactions.transaction_id import TransactionId
    from orbit_net.model import AddressableReference, NodeId


ParticipantStep: TypeAlias = Step[VoteRecord]


class _Order(Enum):
    """What a coordinator can ask for."""

    PREPARE = "prepare"
    COMMIT = "commit"
    ABORT = "abort"


class _Move(Enum):
    """What a participant does about it."""

    DECIDE = "see whether the operations can be done, and vote"
    SAY_YES = "repeat the yes"
    SAY_NO = "it is over: say no"
    APPLY = "make it so"
    UNDO = "drop what was voted for"
    NOTE = "remember that it is aborted, for its Prepare may still come"
    ACKNOWLEDGE = "it is done already"
    REFUSE = "this cannot be"


_MOVES: Final[Mapping[tuple[Standing, _Order], _Move]] = {
    (Standing.UNKNOWN, _Order.PREPARE): _Move.DECIDE,
    (Standing.UNKNOWN, _Order.COMMIT): _Move.REFUSE,
    (Standing.UNKNOWN, _Order.ABORT): _Move.NOTE,
    (Standing.PREPARED, _Order.PREPARE): _Move.SAY_YES,
    (Standing.PREPARED, _Order.COMMIT): _Move.APPLY,
    (Standing.PREPARED, _Order.ABORT): _Move.UNDO,
    (Standing.COMMITTED, _Order.PREPARE): _Move.SAY_YES,
    (Standing.COMMITTED, _Order.COMMIT): _Move.ACKNOWLEDGE,
    (Standing.COMMITTED, _Order.ABORT): _Move.REFUSE,
    (Standing.ABORTED, _Order.PREPARE): _Move.SAY_NO,
    (Standing.ABORTED, _Order.COMMIT): _Move.REFUSE,
    (Standing.ABORTED, _Order.ABORT): _Move.ACKNOWLEDGE,
    (Standing.PAST, _Order.PREPARE): _Move.SAY_NO,
    (Standing.PAST, _Order.COMMIT): _Move.ACKNOWLEDGE,
    (Standing.PAST, _Order.ABORT): _Move.ACKNOWLEDGE,
}

_STATES: Final[Mapping[Standing, StateKind]] = {
    Standing.PREPARED: StateKind.PREPARED,
    Standing.COMMITTED: StateKind.COMMITTED,
    Standing.ABORTED: StateKind.ABORTED,
}


class _Doubt:
    """A transaction that some actors here have voted yes for, and when its coordinator is asked next."""

    __slots__ = ("actors", "ask", "delay", "id", "since")

    def __init__(self, transaction_id: TransactionId, *, since: float, ask: float, delay: float) -> None:
        self.id = transaction_id
        self.since = since
        self.actors: dict[AddressableReference, None] = {}
        self.ask = ask
        self.delay = delay


@set_module("orbit_net.transactions")
class ParticipantCore:
    """All actors of one node that take part; ``now`` is any clock in seconds that does not go back.

    ``behaviours`` by the type of actor; it may grow. What a method returns is to be done as :class:`Step` says: the
    answer to the coordinator is among its messages. Names of actors are in text form everywhere. ``failed`` is told of
    an actor what its behaviour raises beside refusals, which is a no; it raises what is not for the transaction.
    """

    # Deprecated names.
    told = RenamedMember("on_status")

    def __init__(
        self,
        node: NodeId,
        config: ParticipantConfig,
        behaviours: Mapping[str, Behaviour],
        failed: Callable[[AddressableReference, BaseException], None] | None = None,
    ) -> None:
        self.node = node
        self.config = config
        self.behaviours = behaviours
        self._failed = failed or _only_exceptions
        self._states: dict[AddressableReference, str] = {}
        self._votes: dict[Name, str | None] = {}
        self._locks = LockTable(config)
        self._doubts: dict[TransactionId, _Doubt] = {}
        self._history = History(config.remembered)
        self._timers: list[tuple[float, int, _Doubt]] = []
        self._order = count()
        self._admit: Callable[[AddressableReference, TransactionId], None] | None = None
        """Raises :class:`TransactionRefused` if the node may not vote for an actor now."""

    def recover(self, stored: Stored, now: float) -> ParticipantStep:
        """Begin with what the log holds; whoever is in doubt asks at once."""
        self._states = dict(stored.states)
        self._history.recover(stored.applied, stored.horizons)
        for vote in stored.votes:
            self._hold((vote.actor, vote.transaction_id), vote.state, now, now)
        return self.tick(now)

    def _export(self) -> Stored:
        """Return a copy of the committed states and the history, without the votes."""
        return Stored(dict(self._states), (), *self._history.export())

    def _import(self, stored: Stored) -> Step[KeptRecord]:
        """Add committed states and history that another node has exported."""
        self._states.update(stored.states)
        pruned = self._history.merge(stored.applied, stored.horizons)
        kept = (Kept(*each) for each in stored.states.items())
        return Step(records=(*pruned, *kept, *(Known(*name) for name in stored.applied)))

    # --- what is known ---------------------------------------------------------------------------

    def state(self, actor: AddressableReference) -> Any:
        """Return the state of an actor after what is committed, as a value of the caller's own."""
        return read_json(self.text(actor))

    def text(self, actor: AddressableReference) -> str:
        """Return the same as JSON."""
        actor = as_text(actor)
        text = self._states.get(actor)
        return json_of("the state", self._behaviour(actor).initial(actor)) if text is None else text

    def standing(self, actor: AddressableReference, transaction_id: TransactionId) -> Standing:
        """Return how a transaction stands with an actor."""
        name = (actor, transaction_id)
        return Standing.PREPARED if name in self._votes else self._history.standing(name)

    def status(self, actor: AddressableReference, transaction_id: TransactionId) -> TransactionState | None:
        """Return the same for others, or None where nothing is known; to be told as a message of :attr:`Step.after`."""
        kind = _STATES.get(self.standing(as_text(actor), transaction_id))
        return None if kind is None else TransactionState(kind)

    def actors_of(self, transaction_id: TransactionId) -> list[AddressableReference]:
        """Return the actors that know of a transaction."""
        doubt = self._doubts.get(transaction_id)
        return [*(doubt.actors if doubt else ()), *self._history.actors_of(transaction_id)]

    @property
    def in_doubt(self) -> int:
        """How many transactions wait for their coordinator."""
        return len(self._doubts)

    @property
    def doubtful(self) -> list[TransactionId]:
        """Those transactions."""
        return list(self._doubts)

    def is_left_alone(self, transaction_id: TransactionId) -> bool:
        """Whether it is in doubt, and its coordinator was asked so often that it is asked as seldom as can be."""
        doubt = self._doubts.get(transaction_id)
        return doubt is not None and doubt.delay >= self.config.ask_max

    # --- orders ----------------------------------------------------------------------------------

    def prepare(
        self,
        actor: AddressableReference,
        transaction_id: TransactionId,
        operations: Sequence[TransactionOperation],
        now: float,
    ) -> ParticipantStep:
        """Vote on the operations, all of them for ``actor``: now, or in a later step if the actor is locked."""
        actor = as_text(actor)
        name = (actor, transaction_id)
        match _MOVES[self.standing(actor, transaction_id), _Order.PREPARE]:
            case _Move.DECIDE:
                return self._decide(name, operations, now)
            case _Move.SAY_YES:
                return Step(after=(self._yes(name, operations),))
            case _:
                return Step(after=(_vote(name, TransactionVote.no(self._history.reason(name))),))

    def commit(self, actor: AddressableReference, transaction_id: TransactionId, now: float) -> ParticipantStep:
        """Apply what was voted for."""
        return self._obey((as_text(actor), transaction_id), _Order.COMMIT, "", now)

    def abort(
        self, actor: AddressableReference, transaction_id: TransactionId, reason: str, now: float
    ) -> ParticipantStep:
        """Drop what was voted for."""
        return self._obey((as_text(actor), transaction_id), _Order.ABORT, reason or "aborted", now)

    def on_status(self, transaction_id: TransactionId, state: TransactionState, now: float) -> ParticipantStep:
        """Take the coordinator's answer to a question; one that decides nothing leaves all as it is."""
        # Asked twice, it is told twice: the second answer finds no doubt. "Still preparing" leaves it, to ask again.
        doubt = self._doubts.get(transaction_id)
        if doubt is None or not (state.kind.commits or state.kind.aborts):
            return Step()
        order = _Order.COMMIT if state.kind.commits else _Order.ABORT
        reason = state.details or "its coordinator says so"
        step: ParticipantStep = Step()
        for actor in list(doubt.actors):
            step = step.then(self._obey((actor, transaction_id), order, reason, now))
        return step

    def _obey(self, name: Name, order: _Order, reason: str, now: float) -> ParticipantStep:
        """Carry out a decision, and let those vote who have waited for the actor."""
        return self._hand_over(name[0], self._carry_out(name, order, reason, now), now)

    def _hand_over(self, actor: AddressableReference, step: ParticipantStep, now: float) -> ParticipantStep:
        while (claim := self._locks.pop(actor, now)) is not None:
            step = step.then(self._vote_on(claim, now))
        return step

    def _carry_out(self, name: Name, order: _Order, reason: str, now: float) -> ParticipantStep:
        standing = self.standing(*name)
        match _MOVES[standing, order]:
            case _Move.APPLY:
                return self._apply(name, now)
            case _Move.UNDO:
                # Nothing waits for this record: without it the vote stands again after a crash, and the coordinator,
                # who does not know the transaction any more, answers the question with the same abort.
                self._release(name, now)
                self._history.abort(name, reason)
                return Step(now=(_acknowledgement(name),), lazy=(Undone(*name),))
            case _Move.NOTE:
                self._history.abort(name, reason)
                waited = self._locks.withdraw(name) is not None
                after = (_vote(name, TransactionVote.no(reason)),) if waited else ()
                return Step(now=(_acknowledgement(name),), after=after)
            case _Move.ACKNOWLEDGE:
                return Step(after=(_acknowledgement(name),))
            case _:
                error = f"{name[0]} cannot {order.value} {name[1]}: to it that is {standing.value}"
                return Step(after=(_acknowledgement(name, error),))

    # --- moves -----------------------------------------------------------------------------------

    def _decide(self, name: Name, operations: Sequence[TransactionOperation], now: float) -> ParticipantStep:
        if self._locks.waits(name):
            return Step()  # asked twice: it votes once, when it is its turn
        claim = Claim(
            name, tuple(operations), shared=all(map(is_read, operations)), until=now + self.config.lock_timeout
        )
        match self._locks.claim(claim, now):
            case Place.FIRST:
                return self._vote_on(claim, now)
            case Place.WAITING:
                return Step()
            case Place.REFUSED:
                return self._refuse(name, f"{name[0]} is locked by {self._locks.holder(name[0])}", retryable=True)

    def _refuse(self, name: Name, reason: str, *, retryable: bool = False) -> ParticipantStep:
        self._history.abort(name, reason)
        return Step(after=(_vote(name, TransactionVote.no(reason, retryable=retryable)),))

    def _vote_on(self, claim: Claim, now: float) -> ParticipantStep:
        """Vote for a transaction that may have the actor."""
        name = actor, transaction_id = claim.name
        if self._locks.is_spent(name):  # asked now and not when it came: it may have waited since
            return self._refuse(name, f"{transaction_id.coordinator} leaves too much undecided here", retryable=True)
        try:
            if self._admit is not None:
                self._admit(actor, transaction_id)
            state = self._try(actor, claim.operations)
        except TransactionRefused as error:
            return self._refuse(name, str(error), retryable=error.retryable)
        # Locked before the record is durable, for the next Prepare may come meanwhile; nobody hears of the yes before.
        self._hold(name, state, now, now + self.config.ask_initial)
        return Step(records=(Voted(actor, transaction_id, state),), after=(self._yes(name, claim.operations),))

    def _yes(self, name: Name, operations: Sequence[TransactionOperation]) -> Outgoing:
        """Return the vote, with the state if that is read: it stays as it is until the end of the transaction."""
        return _vote(name, TransactionVote.yes(self.text(name[0]) if asks_for_state(operations) else None))

    def _try(self, actor: AddressableReference, operations: Sequence[TransactionOperation]) -> str | None:
        """Return the state after the operations, None if they only read. Raises :class:`TransactionRefused`."""
        if not operations:
            raise TransactionRefused(f"there is no operation for {actor}")
        behaviour = self._behaviour(actor)
        try:
            text = self.text(actor)
            check_unchanged(actor, text, operations)
            changes = [operation for operation in operations if not is_read(operation)]
            if not changes:
                return None
            state = read_json(text)
            for operation in changes:
                state = behaviour.apply(state, operation)
            return json_of("the state", state)
        except TransactionRefused:
            raise
        except BaseException as error:
            self._failed(actor, error)
            # Other texts may be private, or have the state in them: they are for the log of this node.
            reason = f": {error}" if isinstance(error, InvocationFailed) else ""
            raise TransactionRefused(f"{actor} failed{reason}") from error

    def _behaviour(self, actor: AddressableReference) -> Behaviour:
        behaviour = self.behaviours.get(actor.addressable_type)
        if behaviour is None:
            raise TransactionRefused(f"no actor of the type {actor.addressable_type!r} takes part here")
        return behaviour

    def _apply(self, name: Name, now: float) -> ParticipantStep:
        actor, transaction_id = name
        state = self._release(name, now)
        if state is not None:
            self._states[actor] = state
        lazy = self._history.apply(name)
        return Step(records=(Applied(actor, transaction_id),), after=(_acknowledgement(name),), lazy=lazy)

    # --- doubt -----------------------------------------------------------------------------------

    def _hold(self, name: Name, state: str | None, now: float, ask: float) -> None:
        """Lock the actor until the coordinator says how it ends."""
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
        """Unlock the actor, and return the state that was voted for."""
        actor, transaction_id = name
        state = self._votes.pop(name)
        doubt = self._doubts[transaction_id]
        self._locks.release(name, state, now - doubt.since)
        del doubt.actors[actor]
        if not doubt.actors:
            del self._doubts[transaction_id]
        return state

    def due(self) -> float | None:
        """Return when :meth:`tick` has something to do, or None while there is nothing."""
        timers = self._timers
        while timers and not timers[0][2].actors:
            heapq.heappop(timers)
        ask, late = timers[0][0] if timers else None, self._locks.due()
        if ask is None or late is None:
            return late if ask is None else ask
        return min(ask, late)

    def tick(self, now: float) -> ParticipantStep:
        """Let time pass: ask the coordinators of what is in doubt, and refuse those who have waited too long."""
        step: ParticipantStep = Step()
        for name in self._locks.late(now):
            reason = f"{name[0]} is locked by {self._locks.holder(name[0])}"
            step = self._hand_over(name[0], step.then(self._refuse(name, reason, retryable=True)), now)
        questions = []
        while (due := self.due()) is not None and due <= now:
            doubt = heapq.heappop(self._timers)[2]
            questions.append(Outgoing(QueryStatus(doubt.id), node=doubt.id.coordinator))
            doubt.ask = now + doubt.delay
            doubt.delay = min(doubt.delay * 2, self.config.ask_max)
            heapq.heappush(self._timers, (doubt.ask, next(self._order), doubt))
        return step.then(Step(now=tuple(questions)))

    def __repr__(self) -> str:
        return f"<ParticipantCore {self.node}, {len(self._states)} actors, {len(self._doubts)} in doubt>"


def _only_exceptions(actor: AddressableReference, error: BaseException) -> None:
    """Let an exception be a no, and nothing else."""
    if not isinstance(error, Exception):
        raise error


def _vote(name: Name, vote: TransactionVote) -> Outgoing:
    return Outgoing(Vote(name[1], name[0], vote), node=name[1].coordinator)


def _acknowledgement(name: Name, error: str | None = None) -> Outgoing:
    return Outgoing(Acknowledge(name[1], name[0], error is None, error), node=name[1].coordinator)
