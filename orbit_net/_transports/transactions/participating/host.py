"""Drives the built-in participants of a node: connects their state machine to their log and their coordinators."""

from __future__ import annotations

import logging
from dataclasses import replace
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any, Protocol, Self, TypeAlias

import anyio

from orbit_net._base.aio.failing_loops import checkpoint_failures
from orbit_net._base.aio.lifecycle import Openable
from orbit_net._base.aio.user_errors import reraise_fatal, reraise_for_caller
from orbit_net._base.log.rate_limit import KeyedLogRateLimiter
from orbit_net._base.observe.topics import observed
from orbit_net._base.validation import instance
from orbit_net._rpc.call_variables import outside_call
from orbit_net._transports.common.feature_settings import ParticipantConfig
from orbit_net._transports.transactions.behaviour import check_behaviour
from orbit_net._transports.transactions.core.coordinator import FORGOTTEN, PRESUMED_ABORTED
from orbit_net._transports.transactions.core.messages import (
    Abort,
    Acknowledge,
    Commit,
    Prepare,
    QueryStatus,
    StateKind,
    StatusResponse,
    TransactionState,
    TransactionVote,
    Vote,
)
from orbit_net._transports.transactions.core.participant import ParticipantCore
from orbit_net._transports.transactions.core.read import InitialText, is_read
from orbit_net._transports.transactions.core_driver import CoreDriver
from orbit_net._transports.transactions.participating.key_forms import KeyForms
from orbit_net._transports.transactions.phase_stats import emit_phase, emit_response, with_event
from orbit_net._transports.transactions.sending.grpc_transport import ask_for_outcome, messenger_of
from orbit_net._transports.transactions.sending.manual import UNDECIDED
from orbit_net._transports.transactions.storage.disk import DiskLog, DiskVoteLog
from orbit_net._transports.transactions.storage.journal import check_log
from orbit_net._transports.transactions.storage.log import MemoryLog, MemoryVoteLog, without_log
from orbit_net._transports.transactions.transaction_id import NIL_UUID, as_text, find_id
from orbit_net.errors import (
    ClusterError,
    ConfigurationError,
    InvocationFailed,
    OrbitError,
    StorageError,
    TransactionRefused,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence

    from orbit_net._transports.transactions.behaviour import Behaviour
    from orbit_net._transports.transactions.core.effects import Effects, Outgoing
    from orbit_net._transports.transactions.core.messages import Read, TransactionMessage, TransactionOperation
    from orbit_net._transports.transactions.core.records import Stored, Voted, VoteRecord
    from orbit_net._transports.transactions.storage.log import VoteLog
    from orbit_net._transports.transactions.transaction_id import TransactionId
    from orbit_net._transports.transactions.transport import TransactionMessageSender
    from orbit_net.model import AddressableReference, Key, NodeId

    Take: TypeAlias = Callable[[TransactionMessage | None], None]

_log = logging.getLogger("orbit_net.transactions")


class Admission(Protocol):
    """Decides whether a node may use its vote log. The ``check`` methods raise :class:`TransactionRefused`."""

    @property
    def verified(self) -> bool:
        """Whether the log is known to be the one that the cluster expects on this node."""

    def must_wait(self, actor: AddressableReference, transaction_id: TransactionId | None) -> bool:
        """Return whether :meth:`wait_for` must precede a vote, or a read, which has no ``transaction_id``."""

    async def wait_for(self, actor: AddressableReference, transaction_id: TransactionId | None) -> None:
        """Wait a limited time for the checks that are due."""

    def check_state(self, actor: AddressableReference) -> None:
        """Check that the program may read the actor's state from this node's log."""

    def check_read(self, actor: AddressableReference) -> None:
        """Check that the actor's state may be read here."""

    def check_vote(self, actor: AddressableReference, transaction_id: TransactionId) -> None:
        """Check that the actor may vote here."""


class Reply:
    """A pending response. Its callback is called once, with the response or with None if there will be none."""

    __slots__ = ("_open", "_take")

    def __init__(self, waiting: dict[Reply, None], take: Take) -> None:
        self._open = waiting
        self._take = take
        waiting[self] = None

    @property
    def awaited(self) -> bool:
        """Whether the response is still awaited."""
        return self in self._open

    def tell(self, message: TransactionMessage | None) -> None:
        """Deliver the response, unless it is no longer awaited."""
        if self in self._open:
            del self._open[self]
            self._take(message)

    def drop(self) -> None:
        """Stop waiting for the response."""
        self._open.pop(self, None)


class Replies:
    """All pending responses, including the votes of transactions that wait for a lock."""

    __slots__ = ("_open", "_turns")

    def __init__(self) -> None:
        self._open: dict[Reply, None] = {}
        self._turns: dict[tuple[TransactionId, AddressableReference], list[Reply]] = {}

    def __len__(self) -> int:
        return len(self._open)

    def __iter__(self) -> Iterator[Reply]:
        return iter(self._open)

    def add(self, take: Take) -> Reply:
        """Register ``take`` to be called once, with a response or None."""
        return Reply(self._open, take)

    def wait_turn(self, transaction_id: TransactionId, actor: AddressableReference, reply: Reply) -> None:
        """Complete ``reply`` with the actor's vote once it gets the lock. A duplicate Prepare adds another reply."""
        self._turns.setdefault((transaction_id, actor), []).append(reply)

    def give_turn(self, vote: Vote) -> bool:
        """Deliver a delayed vote to its pending replies, and return whether there were any."""
        replies = [reply for reply in self._turns.pop((vote.transaction_id, vote.participant), ()) if reply.awaited]
        for reply in replies:
            reply.tell(vote)
        return bool(replies)

    def end(self) -> None:
        """Complete all pending replies with None."""
        self._turns.clear()
        for reply in list(self._open):
            reply.tell(None)

    def __repr__(self) -> str:
        return f"<Replies, {len(self._open)} awaited>"


def _emit_recovered(node: NodeId, votes: Iterable[Voted]) -> None:
    """Emit an event for each vote that is in doubt after a restart."""
    if observed.transactions is not None:
        for vote in votes:
            emit_phase("participant", "recover", vote.transaction_id, node, (vote.actor,))


def observed_answer(
    core: ParticipantCore, actor: AddressableReference, order: Prepare | Commit | Abort, take: Take
) -> Callable[[TransactionMessage], None]:
    """Wrap ``take`` so that it also emits an event for the response. Call this before executing ``order``."""
    if observed.transactions is None:
        return take
    return with_event(core, actor, order, take)


def _emit_unrequested(core: ParticipantCore, message: TransactionMessage) -> None:
    """Emit the event for a delayed vote, or for a decision that came from a query or an operator."""
    if observed.transactions is not None:
        emit_response(core, message)


_MAX_IN_FLIGHT = 1_000
"""Maximum messages in flight to coordinators. A dropped one is repeated later."""


class ParticipantHost(Openable):
    """Implements :class:`~orbit_net.transactions.DurableParticipants`, which documents the methods of the same name.

    The node's other parts call it directly.
    """

    def __init__(
        self,
        node_id: NodeId,
        sender: TransactionMessageSender | None = None,
        *,
        log: VoteLog | None = None,
        config: ParticipantConfig | None = None,
    ) -> None:
        self.node_id = node_id
        instance("config", config, ParticipantConfig)
        if log is not None:
            check_log(log, "a VoteLog, such as DiskVoteLog(folder)", (DiskLog, MemoryLog))
        if isinstance(log, DiskVoteLog):
            log.belong_to(node_id)
        self.config = config or ParticipantConfig()
        self._behaviours: dict[str, Behaviour] = {}
        messenger = messenger_of(sender)
        message_size = inf if messenger is None else messenger.pool.config.max_message_size
        self.core = ParticipantCore(node_id, self.config, self._behaviours, log_failure, message_size)
        self._sender = sender
        self._has_log = log is not None
        self.log = MemoryVoteLog() if log is None else log
        self.driver: CoreDriver[VoteRecord] = CoreDriver(
            "a set of participants",
            self.core,
            self.log,
            send=self._send,
            failed=lambda _: self._calls.end(),
        )
        self._key_forms = KeyForms(node_id, sender, self.driver.tasks)
        self._is_recovered = isinstance(self.log, MemoryVoteLog) and not self.log.writes  # nothing to recover
        self._warned: set[TransactionId] = set()
        self._calls = Replies()
        self._failures = KeyedLogRateLimiter()
        self.types: Collection[str] = self._behaviours
        """The registered actor types."""
        self.admission: Admission | None = None
        self._is_on_replica = False

    def refuse_states(self) -> None:
        """Reject every registration: several processes share the node's ID, so none may keep states."""
        self._is_on_replica = True

    def admit_with(self, admission: Admission) -> None:
        """Have ``admission`` decide on each vote and read."""
        self.admission = admission
        self.core.admit_with(admission.check_vote)

    def register(self, actor_type: str, behaviour: Behaviour) -> None:
        """Add the transaction logic of an actor type."""
        instance("actor_type", actor_type, str, optional=False)
        if self._is_on_replica:
            raise ConfigurationError(
                f"a node with shared_log cannot host {actor_type!r}: each process would have its own states. Register "
                "it on a node with a directory, or use a PostgresParticipant"
            )
        # A second behaviour would read states that the first has written.
        if actor_type in self._behaviours:
            raise ConfigurationError(f"the actor type {actor_type!r} is already registered")
        check_behaviour(behaviour)
        if not self._has_log:
            raise without_log(f"{self.node_id} cannot store the states of {actor_type!r}", "a MemoryVoteLog()")
        self._behaviours[actor_type] = behaviour

    # --- lifecycle -------------------------------------------------------------------------------

    async def open(self) -> Self:
        """Recover the log, and query the coordinators of in-doubt transactions."""
        self._bind_loop()
        stored = await self.driver.open()
        # Each of these locks its actor until the coordinator responds.
        if stored.votes:
            _log.info("%s recovered %d in-doubt votes from its log", self.node_id, len(stored.votes))
        self.driver.do(self.core.recover(stored, anyio.current_time()))
        self._is_recovered = True
        _emit_recovered(self.node_id, stored.votes)
        return self

    async def aclose(self) -> None:
        """Stop processing requests, and close the log."""
        self._check_loop("a transaction participant")
        self.driver.stop()
        self._calls.end()
        await self.driver.close()

    def _check(self) -> None:
        self._check_loop("a transaction participant")
        if self.driver.serving:
            return
        failure = self.driver.failure
        if failure is not None:
            raise StorageError(f"the transaction participants of {self.node_id} have failed: {failure}") from failure
        raise ConfigurationError("the transaction participants are not open: use them inside 'async with'")

    # --- actors ----------------------------------------------------------------------------------

    def actors_of(self, transaction_id: TransactionId) -> list[AddressableReference]:
        """Return the actors that have prepared a transaction or retain its outcome, the committed ones first."""
        committed = TransactionState(StateKind.COMMITTED)
        actors = self.core.actors_of(transaction_id)
        return sorted(actors, key=lambda actor: self.core.status(actor, transaction_id) != committed)

    async def merge(self, stored: Stored) -> None:
        """Add or remove states and history durably. Raises :class:`StorageError`."""
        effects: Any = self.core.merge(stored)  # the built-in logs accept checkpoint records anywhere
        self.driver.do(effects)
        await self.driver.sync()

    def voting_actors(self) -> list[AddressableReference]:
        """Return the actors that have a prepared state."""
        return [actor for (actor, _), state in self.core.votes.items() if state is not None]

    def state(self, reference: AddressableReference) -> Any:
        """Return a copy of an actor's committed state."""
        if not self._is_recovered:
            raise ConfigurationError(
                f"cannot read the state of {reference} before its log is open: enter the node with 'async with' first"
            )
        admission = self.admission
        if admission is not None:
            admission.check_state(as_text(reference))
        return self.core.state(reference)

    @checkpoint_failures
    async def read(self, actor: AddressableReference) -> str:
        """Return an actor's committed state as JSON, once it is durable."""
        self._check()
        await self._wait_for_admission(actor, None)
        if self.admission is not None:
            self.admission.check_read(as_text(actor))
        self._check()
        text = self.core.text(actor)
        if as_text(actor) not in self.core.states:
            text = InitialText(text)
        await self.driver.sync()
        return text

    def submit(
        self,
        actor: AddressableReference,
        order: Prepare | Commit | Abort,
        take: Callable[[TransactionMessage | None], None],
        now: float | None = None,
    ) -> Reply:
        """Process a coordinator's Prepare, Commit or Abort for an actor without waiting; a callback gets the reply.

        Args:
            actor: The participant.
            order: The request.
            take: Called with the durable vote or acknowledgement, or with None if the log fails or closes first.
            now: The event loop's time, if the caller already has it.

        Raises:
            StorageError: The log has already failed.
        """
        self._check()
        reply, identity = self._calls.add(take), order.transaction_id
        answer = observed_answer(self.core, actor, order, reply.tell)
        now = anyio.current_time() if now is None else now  # shared by the requests of one frame
        if isinstance(order, Prepare):
            effects = self.core.prepare(actor, identity, order.operations, now)
            if not effects.after:  # the actor is locked; the core votes by the lock timeout at the latest
                self._calls.wait_turn(identity, as_text(actor), reply)
                self.driver.do(effects)
                return reply
        elif isinstance(order, Commit):
            effects = self._release(self.core.commit, actor, identity, now)
        else:
            effects = self._release(self.core.abort, actor, identity, order.reason, now)
        self.driver.reply(effects, answer)
        return reply

    def _could_vote(self, actor: AddressableReference, transaction_id: TransactionId, *, shared: bool) -> bool:
        """Return whether an actor in text form would vote on a new transaction now, without a wait or a query."""
        if actor.addressable_type not in self._behaviours or self.needs_queries(actor, transaction_id):
            return False
        return self.core.could_vote(actor, transaction_id, shared=shared)

    def snapshot(
        self, actors: Sequence[AddressableReference], read: Read, take: Callable[[list[str] | None], None]
    ) -> None:
        """Call ``take`` with the actors' states of this instant, once they are durable. Never waits.

        It gets None if that needs a transaction, which then waits for the obstacle or reports it.
        """
        if not all(self._could_vote(actor, read.transaction_id, shared=True) for actor in actors):
            take(None)
            return
        try:
            states = [self.core.text(actor) for actor in actors]
        except BaseException as error:  # noqa: BLE001 - a behaviour's initial() may raise anything
            reraise_fatal(error)
            take(None)
            return
        reply = self._calls.add(lambda answer: take(None if answer is None else states))
        self.driver.persist((), partial(reply.tell, read))

    def latest_own_commit(self) -> TransactionId | None:
        """Return the last two-phase commit of this node's ID that these participants have applied, or None."""
        return self.core.history.latest_commit(self.node_id)

    def commit_in_one_phase(
        self, transaction_id: TransactionId, operations: Mapping[AddressableReference, Sequence[TransactionOperation]]
    ) -> Mapping[AddressableReference, TransactionVote] | None:
        """Return each actor's vote, and commit if all are yes. Reveal the outcome only after ``driver.sync()``.

        Returns None, without running a behaviour, if the transaction needs two phases.
        """
        # A program's own log need not accept the records, nor write a batch atomically.
        if not self.driver.serving or type(self.log) not in (DiskVoteLog, MemoryVoteLog):
            return None
        if self.admission is not None and not self.admission.verified:
            return None
        if self.core.history.has_manual_commits:
            return None  # the placement check then needs the history, to find the states that a coordinator has written
        for actor, own in operations.items():
            if not self._could_vote(actor, transaction_id, shared=all(map(is_read, own))):
                return None
        # As with a Prepare, the behaviours do not see the caller's context variables.
        votes, records = self.driver.tasks.context.copy().run(self.core.commit_in_one_phase, operations)
        if records:
            self.driver.persist(records, partial(self.core.confirm, records))
        return votes

    def _release(self, decide: Callable[..., Effects[VoteRecord]], *args: Any) -> Effects[VoteRecord]:
        """Apply a decision outside the current call, because it runs the operations that have waited for the lock."""
        if not self.core.has_waiters:
            return decide(*args)
        with outside_call():
            return decide(*args)

    @checkpoint_failures
    async def prepare(
        self, actor: AddressableReference, transaction_id: TransactionId, operations: Sequence[TransactionOperation]
    ) -> TransactionVote:
        """Prepare operations on an actor and return its vote."""
        await self._wait_for_admission(actor, transaction_id)
        return await self._vote(actor, transaction_id, operations)

    async def _wait_for_admission(self, actor: AddressableReference, transaction_id: TransactionId | None) -> None:
        admission = self.admission
        if admission is not None and self.driver.serving and admission.must_wait(actor, transaction_id):
            await admission.wait_for(actor, transaction_id)

    @checkpoint_failures
    async def _vote(
        self, actor: AddressableReference, transaction_id: TransactionId, operations: Sequence[TransactionOperation]
    ) -> TransactionVote:
        answer = await self._carry_out(actor, Prepare(transaction_id, tuple(operations)))
        assert isinstance(answer, Vote)
        return answer.vote

    def needs_queries(self, actor: AddressableReference, transaction_id: TransactionId) -> bool:
        """Return whether a vote for an actor in text form depends on other nodes; see :meth:`prepare_at_home`."""
        if self.admission is not None and self.admission.must_wait(actor, transaction_id):
            return True
        return bool(self._other_homes(actor))

    def _other_homes(self, actor: AddressableReference) -> dict[NodeId, Key]:
        """Return the nodes to ask before a vote for an actor in text form; see :mod:`.key_forms`."""
        return {} if actor in self.core.states else self._key_forms.other_homes(actor)

    async def prepare_at_home(
        self,
        actor: AddressableReference,
        transaction_id: TransactionId,
        operations: Sequence[TransactionOperation],
        timeout: float,
    ) -> TransactionVote:
        """Do what :meth:`prepare` does, but vote no if another node has the actor under another form of its key."""
        await self._wait_for_admission(actor, transaction_id)  # until then the directory names no nodes
        homes = self._other_homes(actor)
        # A duplicate must get the same vote as the original.
        if not homes or self.core.status(actor, transaction_id) is not None:
            return await self._vote(actor, transaction_id, operations)
        self._check()
        with self._key_forms.checking(actor):
            objection = await self._key_forms.objection(actor, homes, timeout)
            if objection is not None and self.core.status(actor, transaction_id) is None:
                return objection
            return await self._vote(actor, transaction_id, operations)

    def _usage(self, actor: AddressableReference) -> TransactionState:
        """Return COMMITTED if the actor has a state on this node, PREPARED if it may get one, and otherwise UNKNOWN."""
        if actor in self.core.states:
            return TransactionState(StateKind.COMMITTED)
        is_in_use = self.core.is_locked(actor) or self._key_forms.is_checking(actor)
        return TransactionState(StateKind.PREPARED if is_in_use else StateKind.UNKNOWN)

    @checkpoint_failures
    async def commit(self, actor: AddressableReference, transaction_id: TransactionId) -> None:
        """Commit a transaction on an actor, and return once that is durable."""
        _check_done(await self._carry_out(actor, Commit(transaction_id)))

    @checkpoint_failures
    async def abort(self, actor: AddressableReference, transaction_id: TransactionId, reason: str) -> None:
        """Abort a transaction on an actor."""
        _check_done(await self._carry_out(actor, Abort(transaction_id, reason)))

    async def _carry_out(self, actor: AddressableReference, order: Prepare | Commit | Abort) -> TransactionMessage:
        """Execute a request and wait for its response. Raises :class:`StorageError` if the log fails or closes."""
        if isinstance(order, Commit) and self.admission is not None and not self.admission.verified:
            self._check_has_vote(actor, order)
        answers: list[TransactionMessage | None] = []
        done = anyio.Event()

        def take(answer: TransactionMessage | None) -> None:
            answers.append(answer)
            done.set()

        reply = self.submit(actor, order, take)
        try:
            await done.wait()
        finally:
            reply.drop()
        [answer] = answers
        if answer is None:
            self._check()
            raise StorageError(f"the transaction participants of {self.node_id} were closed")
        return answer

    def _check_has_vote(self, actor: AddressableReference, order: Commit) -> None:
        if self.core.status(actor, order.transaction_id) is None:
            # The vote may be in a log that comes back. A refusal would make the coordinator drop its decision.
            raise InvocationFailed(
                f"{self.node_id} cannot commit {order.transaction_id} yet: it has no vote for it, and its "
                "participant log is not verified as the one that the cluster expects"
            )

    @checkpoint_failures
    async def resolve(
        self, transaction_id: TransactionId | str, *, commit: bool, reason: str = "operator decision"
    ) -> None:
        """Force the outcome of an in-doubt transaction, unless its coordinator reports one."""
        self._check()
        transaction_id = find_id(transaction_id, self.core.in_doubt_transactions)
        if transaction_id not in self.core.in_doubt_transactions:
            raise TransactionRefused(f"{transaction_id} is not in doubt on {self.node_id}")
        reply = None
        if self._sender is not None:
            reply = await self._ask(self._sender, transaction_id.coordinator, QueryStatus(transaction_id))
        # A refused commit without a log ID, as from a log of format 1, is reported as FAILED and never resent.
        inconclusive = (StateKind.UNKNOWN, StateKind.FAILED) if commit else (StateKind.UNKNOWN,)
        if isinstance(reply, StatusResponse) and reply.state.kind not in inconclusive:
            self._on_status(reply)
            raise TransactionRefused(
                f"the outcome of {transaction_id} was not forced, because its coordinator responded and reports: "
                f"{reply.state}"
            )
        if transaction_id not in self.core.in_doubt_transactions:  # it finished in the meantime
            raise TransactionRefused(f"{transaction_id} is not in doubt on {self.node_id}")
        kind = StateKind.COMMITTED if commit else StateKind.ABORTED
        state = TransactionState(kind, reason)
        effects = self._release(self.core.on_status, transaction_id, state, anyio.current_time())
        # Persist an abort too: after a crash, no coordinator would repeat it.
        self.driver.do(replace(effects, records=effects.records + effects.lazy, lazy=()))
        await self.driver.sync()
        _log.warning(
            "in-doubt transaction %s was forced to %s on %s without its coordinator (heuristic decision): %s",
            transaction_id,
            kind.name,
            self.node_id,
            reason,
        )

    @checkpoint_failures
    async def status(self, actor: AddressableReference, transaction_id: TransactionId) -> TransactionState | None:
        """Return a transaction's durable state at one actor, or None if the actor has no record of it."""
        self._check()
        if transaction_id.id == NIL_UUID and not transaction_id.created_at:
            return self._usage(as_text(actor))
        state = self.core.status(actor, transaction_id)
        await self.driver.sync()
        return state

    # --- coordinators ----------------------------------------------------------------------------

    def _send(self, outgoing: Outgoing) -> None:
        """Send a message to a coordinator unless a copy is in flight. A vote goes to its pending request, if any."""
        message, node = outgoing.message, outgoing.node
        _emit_unrequested(self.core, message)
        if isinstance(message, Vote) and self._calls.give_turn(message):
            return
        # A query is per transaction, an acknowledgement per transaction and actor.
        key: tuple[object, ...] = (type(message), message.transaction_id, getattr(message, "participant", None))
        if self._sender is None or node is None or self.driver.under_way >= _MAX_IN_FLIGHT:
            return
        if not self.driver.in_flight(key):
            self.driver.ask((key,), partial(self._ask, self._sender, node, message), partial(self._on_answer, message))

    async def _ask(
        self, sender: TransactionMessageSender, node: NodeId, message: TransactionMessage
    ) -> TransactionMessage | None:
        try:
            reply = await ask_for_outcome(sender, node, message)
        except BaseException as error:  # noqa: BLE001 - a user's sender may raise anything; the message is repeated later
            self._not_reached(node, message, error)
            return None
        self._failures.reset(node)
        return reply

    def _on_answer(self, message: TransactionMessage, reply: TransactionMessage | None) -> None:
        if isinstance(reply, StatusResponse):
            self._on_status(reply)
        if isinstance(message, QueryStatus):
            self._warn_of_doubt(message.transaction_id, reply)

    def _on_status(self, reply: StatusResponse) -> None:
        # A program's own sender may pass on what the coordinator tells applications.
        state = PRESUMED_ABORTED if reply.state == FORGOTTEN else reply.state
        self.driver.do(self._release(self.core.on_status, reply.transaction_id, state, anyio.current_time()))

    def _warn_of_doubt(self, identity: TransactionId, reply: TransactionMessage | None) -> None:
        """Log a warning with a remedy, once, for a transaction that is unlikely to resolve by itself."""
        state = reply.state if isinstance(reply, StatusResponse) else None
        lost = state is not None and state.kind is StateKind.UNKNOWN and state != FORGOTTEN
        if identity in self._warned or state == UNDECIDED or not (lost or self.core.is_left_alone(identity)):
            return
        self._warned = {identity, *self._warned.intersection(self.core.in_doubt_transactions)}
        _log.warning(
            "%s is in doubt on %s, and its actors are locked: its coordinator %s. %s the node's resolve_lost() on each "
            "host. On an OrbitNode, use 'orbit-net tx outcome' and 'orbit-net tx resolve'",
            identity,
            self.node_id,
            "does not respond" if state is None else f"reports {state}",
            "Call" if lost else "Restart it with its log; if that is impossible, call",
        )

    def _not_reached(self, node: NodeId, message: TransactionMessage, error: BaseException) -> None:
        """Log a failure to reach a coordinator."""
        now = anyio.current_time()
        if not isinstance(error, OrbitError):
            reraise_for_caller(error)
            level = self._failures.level(None, now, logging.ERROR)
            _log.log(level, "transaction sender %r failed", self._sender, exc_info=error)
            return
        # A node that is down will return, but one that the directory does not list may not. Its transactions keep their
        # locks until an operator resolves them, so that case is a warning.
        level = self._failures.level(node, now) if isinstance(error, ClusterError) else logging.DEBUG
        _log.log(level, "failed to send %s to %s: %r", type(message).__name__, node, error)

    def __repr__(self) -> str:
        return f"<ParticipantHost of {self.node_id} {self.driver.state}>"


def _check_done(message: TransactionMessage) -> None:
    assert isinstance(message, Acknowledge)
    if not message.success:
        raise TransactionRefused(message.error or "no reason given")


def log_failure(actor: AddressableReference, error: BaseException) -> None:
    """Log the exception of a behaviour, or re-raise a fatal one."""
    reraise_fatal(error)
    _log.error("the transaction behaviour of %s raised an exception", actor, exc_info=error)
