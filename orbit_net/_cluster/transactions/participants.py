"""Participants whose votes and states are durable: their core, their log, and their questions."""

from __future__ import annotations

import logging
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, Self, TypeAlias

import anyio

from orbit_net._base.aio.tasks import Openable
from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._base.log.rate_limit import KeyedLogRateLimiter
from orbit_net._base.observe.topics import observed
from orbit_net._base.public import set_module
from orbit_net._cluster.transactions.core.config import ParticipantConfig
from orbit_net._cluster.transactions.core.messages import (
    Abort,
    Acknowledge,
    Commit,
    Prepare,
    QueryStatus,
    StateKind,
    StatusResponse,
    TransactionState,
    Vote,
)
from orbit_net._cluster.transactions.core.participant import ParticipantCore
from orbit_net._cluster.transactions.core_driver import CoreDriver
from orbit_net._cluster.transactions.log import MemoryVoteLog
from orbit_net._cluster.transactions.transaction_id import as_text
from orbit_net._cluster.transactions.transport import coordinator_of
from orbit_net.errors import (
    ClusterError,
    ConfigurationError,
    InvocationFailed,
    OrbitError,
    StorageError,
    TransactionRefused,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence

    from orbit_net._cluster.transactions.admission import Admission
    from orbit_net._cluster.transactions.behaviour import Behaviour
    from orbit_net._cluster.transactions.core.messages import TransactionMessage, TransactionOperation, TransactionVote
    from orbit_net._cluster.transactions.core.records import Voted, VoteRecord
    from orbit_net._cluster.transactions.core.step import Outgoing
    from orbit_net._cluster.transactions.log import VoteLog
    from orbit_net._cluster.transactions.transaction_id import TransactionId
    from orbit_net._cluster.transactions.transport import TransactionMessageSender
    from orbit_net.model import AddressableReference, NodeId

    Take: TypeAlias = Callable[[TransactionMessage | None], None]

_log = logging.getLogger("orbit_net.transactions")


class Reply:
    """One who waits, and is told once: the answer, or None where there will be none."""

    __slots__ = ("_open", "_take")

    def __init__(self, waiting: dict[Reply, None], take: Take) -> None:
        self._open = waiting
        self._take = take
        waiting[self] = None

    @property
    def awaited(self) -> bool:
        """Whether nothing was told, and somebody still wants to know."""
        return self in self._open

    def tell(self, message: TransactionMessage | None) -> None:
        """Give the answer; no effect once nobody waits for it."""
        if self in self._open:
            del self._open[self]
            self._take(message)

    def drop(self) -> None:
        """Wait no more."""
        self._open.pop(self, None)


class Replies:
    """All who wait, and among them those whose actor is locked: its vote comes when it is its turn."""

    __slots__ = ("_open", "_turns")

    def __init__(self) -> None:
        self._open: dict[Reply, None] = {}
        self._turns: dict[tuple[TransactionId, AddressableReference], list[Reply]] = {}

    def __len__(self) -> int:
        return len(self._open)

    def __iter__(self) -> Iterator[Reply]:
        return iter(self._open)

    def add(self, take: Take) -> Reply:
        """Have ``take`` called once, with the answer to an order, or None."""
        return Reply(self._open, take)

    def wait_turn(self, transaction_id: TransactionId, actor: AddressableReference, reply: Reply) -> None:
        """Have a reply be the vote of an actor, whenever that comes; more than one if a Prepare came twice."""
        self._turns.setdefault((transaction_id, actor), []).append(reply)

    def give_turn(self, vote: Vote) -> bool:
        """Tell those who have waited for a vote; return whether there was one."""
        replies = [reply for reply in self._turns.pop((vote.transaction_id, vote.participant), ()) if reply.awaited]
        for reply in replies:
            reply.tell(vote)
        return bool(replies)

    def end(self) -> None:
        """Tell all that no answer will come."""
        self._turns.clear()
        for reply in list(self._open):
            reply.tell(None)

    def __repr__(self) -> str:
        return f"<Replies, {len(self._open)} awaited>"


def tell_doubts(node: NodeId, votes: Iterable[Voted]) -> None:
    """Tell observers of each actor of a node that is in doubt after a restart."""
    if observed.transactions is not None:
        from orbit_net._cluster.transactions.phase_stats import tell_phase  # noqa: PLC0415 - few observe

        for vote in votes:
            tell_phase("participant", "recover", vote.transaction_id, node, (vote.actor,))


def observed_answer(
    core: ParticipantCore, actor: AddressableReference, order: Prepare | Commit | Abort, take: Take
) -> Callable[[TransactionMessage], None]:
    """Return what hands the answer to ``take``, and tells observers of it; asked before the order is carried out."""
    if observed.transactions is None:
        return take
    from orbit_net._cluster.transactions.phase_stats import telling  # noqa: PLC0415 - few observe

    return telling(core, actor, order, take)


def tell_unasked(core: ParticipantCore, message: TransactionMessage) -> None:
    """Tell observers of a vote that has had its turn, or of a decision that was learnt by asking, or of an operator."""
    if observed.transactions is not None:
        from orbit_net._cluster.transactions.phase_stats import tell_step  # noqa: PLC0415 - few observe

        tell_step(core, message)


_TIMEOUT = 5.0
"""Seconds that one question or one acknowledgement may take; it is said again later."""
_AT_A_TIME = 1_000
"""Messages to coordinators that are on their way at a time. Who is not asked or told now is so a little later."""


@set_module("orbit_net.transactions")
class DurableParticipants(Openable):
    """The actors of one node that take part in transactions, each a :class:`Behaviour` and a state in ``log``.

    An actor is locked from its yes to the end of the transaction; another transaction that wants it meanwhile waits for
    its turn, and gets a no where it may be waiting in a circle. Those in doubt ask their coordinators by ``sender``, at
    the start and whenever they hear nothing; without one they wait to be told. The log is in memory by default. Using
    it needs ``async with``, whose entering reads the log.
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
        self.config = config or ParticipantConfig()
        self._behaviours: dict[str, Behaviour] = {}
        self._core = ParticipantCore(node_id, self.config, self._behaviours, _behaviour_failed)
        self._sender = sender
        self._log = MemoryVoteLog() if log is None else log
        self._admission: Admission | None = None
        self._driver: CoreDriver[VoteRecord] = CoreDriver(
            "a set of participants",
            self._core,
            self._log,
            send=self._send,
            failed=lambda _: self._calls.end(),
        )
        self._warned: set[TransactionId] = set()
        self._calls = Replies()
        self._failures = KeyedLogRateLimiter()

    def register(self, actor_type: str, behaviour: Behaviour) -> None:
        """Have the actors of a type take part. Raises :class:`ConfigurationError` for a type that is registered."""
        # A second one would read states that the first has written.
        if actor_type in self._behaviours:
            raise ConfigurationError(f"the type {actor_type!r} is registered already")
        self._behaviours[actor_type] = behaviour

    # --- life ------------------------------------------------------------------------------------

    async def open(self) -> Self:
        """Read the log, and ask about votes in doubt. Raises :class:`StorageError`; nothing is open then."""
        stored = await self._driver.open()
        # Each of them locks its actor until its coordinator has answered.
        if stored.votes:
            _log.info("%s is in doubt of %d votes", self.node_id, len(stored.votes))
        self._driver.do(self._core.recover(stored, anyio.current_time()))
        tell_doubts(self.node_id, stored.votes)
        return self

    async def aclose(self) -> None:
        """Stop: no order is carried out any more, and the log is closed."""
        self._driver.stop()
        self._calls.end()
        await self._driver.close()

    @property
    def failure(self) -> StorageError | None:
        """The first error of the log, after which no order is carried out."""
        return self._driver.failure

    def _check(self) -> None:
        if self._driver.serving:
            return
        if self.failure is not None:
            raise StorageError(f"the participants of {self.node_id} have failed: {self.failure}") from self.failure
        raise ConfigurationError("the participants are not open: use them inside 'async with'")

    # --- actors ----------------------------------------------------------------------------------

    def find(self, reference: AddressableReference) -> DurableParticipant | None:
        """Return the actor with this name, or None where its type is not registered."""
        # An actor need not be made: until something is committed it has the initial state.
        return DurableParticipant(self, reference) if reference.addressable_type in self._behaviours else None

    def knowing(self, transaction_id: TransactionId) -> Iterator[DurableParticipant]:
        """Yield the actors that know of a transaction."""
        for actor in self._core.actors_of(transaction_id):
            yield DurableParticipant(self, actor)

    @property
    def serving(self) -> bool:
        """Whether the log is read, and works."""
        return self._driver.serving

    def state(self, reference: AddressableReference) -> Any:
        """Return the state of an actor after what is committed: a value of the caller's own.

        Raises :class:`TransactionRefused` where its type is not registered, and on a node that has lost its log.
        """
        if self._admission is not None:
            self._admission.check_log()
        return self._core.state(reference)

    async def read(self, actor: AddressableReference) -> str:
        """Return the state of an actor as JSON, once that is durable."""
        if self._admission is not None:
            await self._admission.wait_verified()
            self._admission.check_read(actor)
        self._check()
        text = self._core.text(actor)
        await self._driver.sync()
        return text

    @property
    def in_doubt(self) -> int:
        """How many transactions wait for their coordinator."""
        return self._core.in_doubt

    def obey(
        self,
        actor: AddressableReference,
        order: Prepare | Commit | Abort,
        take: Callable[[TransactionMessage | None], None],
        now: float | None = None,
    ) -> Reply:
        """Have an actor carry out an order, and call ``take`` with its answer. Never waits.

        That is a vote, when it is the actor's turn, or an acknowledgement, and as durable as it has to be; None when
        the log fails or this is closed before. Raises :class:`StorageError` when the log has failed already.
        """
        self._check()
        reply, identity = self._calls.add(take), order.transaction_id
        answer = observed_answer(self._core, actor, order, reply.tell)
        now = anyio.current_time() if now is None else now  # which many orders of one frame share
        if isinstance(order, Prepare):
            step = self._core.prepare(actor, identity, order.operations, now)
            if not step.after:  # the actor is locked; the core sees to it that there is a vote in time
                self._calls.wait_turn(identity, as_text(actor), reply)
                self._driver.do(step)
                return reply
        elif isinstance(order, Commit):
            step = self._core.commit(actor, identity, now)
        else:
            step = self._core.abort(actor, identity, order.reason, now)
        self._driver.reply(step, answer)
        return reply

    async def prepare(
        self, actor: AddressableReference, transaction_id: TransactionId, operations: Sequence[TransactionOperation]
    ) -> TransactionVote:
        """Have an actor vote, when it is its turn; a yes is durable when this returns.

        Cancellation: a vote that comes later is sent to the coordinator as a message of its own.
        """
        answer = await self._carry_out(actor, Prepare(transaction_id, tuple(operations)))
        assert isinstance(answer, Vote)
        return answer.vote

    async def commit(self, actor: AddressableReference, transaction_id: TransactionId) -> None:
        """Have an actor commit; it is durable when this returns."""
        _check_done(await self._carry_out(actor, Commit(transaction_id)))

    async def abort(self, actor: AddressableReference, transaction_id: TransactionId, reason: str) -> None:
        """Have an actor abort."""
        _check_done(await self._carry_out(actor, Abort(transaction_id, reason)))

    async def _carry_out(self, actor: AddressableReference, order: Prepare | Commit | Abort) -> TransactionMessage:
        """Do the same, and return the answer. Raises :class:`StorageError` when there will be none."""
        if self._admission is not None and not self._admission.verified:
            await self._wait_verified(self._admission, actor, order)
        answers: list[TransactionMessage | None] = []
        done = anyio.Event()

        def take(answer: TransactionMessage | None) -> None:
            answers.append(answer)
            done.set()

        reply = self.obey(actor, order, take)
        try:
            await done.wait()
        finally:
            reply.drop()
        [answer] = answers
        if answer is None:
            self._check()
            raise StorageError(f"the participants of {self.node_id} were closed")
        return answer

    async def _wait_verified(
        self, admission: Admission, actor: AddressableReference, order: Prepare | Commit | Abort
    ) -> None:
        if isinstance(order, Prepare):
            await admission.wait_verified()
        elif isinstance(order, Commit) and self._core.status(actor, order.transaction_id) is None:
            # The vote may be in a log that comes back. A refusal would make the coordinator drop its decision.
            raise InvocationFailed(f"{self.node_id} cannot commit {order.transaction_id}: its log is not verified")

    @property
    def doubtful(self) -> list[TransactionId]:
        """The transactions that wait for their coordinator."""
        return self._core.doubtful

    async def resolve(self, transaction_id: TransactionId, *, commit: bool, reason: str = "an operator's word") -> None:
        """End a transaction that is in doubt here by an operator's word, when its coordinator will not answer.

        The coordinator is asked once more; what it says is done instead, if it says anything, and
        :class:`TransactionRefused` is raised, as it is for a transaction that is not in doubt. Otherwise all actors of
        this node commit or abort; that is durable when this returns, and a WARNING. Nobody knows what the participants
        of other nodes were told: they have to be asked before, by ``GetTransactionStatus``. Raises
        :class:`StorageError` when the log has failed. Cancellation: it is ended or not.
        """
        self._check()
        if transaction_id not in self._core.doubtful:
            raise TransactionRefused(f"{transaction_id} is not in doubt on {self.node_id}")
        reply = None
        if self._sender is not None:
            reply = await self._ask(self._sender, transaction_id.coordinator, QueryStatus(transaction_id))
        if isinstance(reply, StatusResponse) and reply.state.kind is not StateKind.UNKNOWN:
            self._on_status(reply)
            raise TransactionRefused(f"the coordinator of {transaction_id} answers: {reply.state}")
        if transaction_id not in self._core.doubtful:  # it was ended meanwhile
            raise TransactionRefused(f"{transaction_id} is not in doubt on {self.node_id}")
        kind = StateKind.COMMITTED if commit else StateKind.ABORTED
        step = self._core.on_status(transaction_id, TransactionState(kind, reason), anyio.current_time())
        # An abort is remembered as well: after a crash there is no coordinator who would say it again.
        self._driver.do(replace(step, records=step.records + step.lazy, lazy=()))
        await self._driver.sync()
        _log.warning("%s is %s on %s: %s", transaction_id, kind.name, self.node_id, reason)

    async def status(self, actor: AddressableReference, transaction_id: TransactionId) -> TransactionState | None:
        """Return how a transaction stands with an actor, once that is durable."""
        self._check()
        state = self._core.status(actor, transaction_id)
        await self._driver.sync()
        return state

    # --- coordinators ----------------------------------------------------------------------------

    def _send(self, outgoing: Outgoing) -> None:
        """Send to a coordinator, unless the same is on its way; a vote goes to who waits for it, if somebody does."""
        message, node = outgoing.message, outgoing.node
        tell_unasked(self._core, message)
        if isinstance(message, Vote) and self._calls.give_turn(message):
            return
        # A question is of a transaction, an acknowledgement of one actor in it: two actors of one transaction have two.
        key = (type(message), message.transaction_id, getattr(message, "participant", None))
        if self._sender is None or node is None or self._driver.under_way >= _AT_A_TIME:
            return
        if not self._driver.in_flight(key):
            self._driver.ask((key,), partial(self._ask, self._sender, node, message), partial(self._on_answer, message))

    async def _ask(
        self, sender: TransactionMessageSender, node: NodeId, message: TransactionMessage
    ) -> TransactionMessage | None:
        try:
            reply = await sender.send_message(coordinator_of(node), message, node=node, timeout=_TIMEOUT)
        except BaseException as error:  # noqa: BLE001 - whatever a sender raises, it is said again later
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
        self._driver.do(self._core.on_status(reply.transaction_id, reply.state, anyio.current_time()))

    def _warn_of_doubt(self, identity: TransactionId, reply: TransactionMessage | None) -> None:
        """Say once what is to be done about a transaction that will not end by itself, or not soon."""
        state = reply.state if isinstance(reply, StatusResponse) else None
        lost = state is not None and state.kind is StateKind.UNKNOWN
        if identity in self._warned or not (lost or self._core.is_left_alone(identity)):
            return
        self._warned = {identity, *self._warned.intersection(self._core.doubtful)}
        _log.warning(
            "%s is in doubt on %s, and its actors are locked: its coordinator %s. %s the other participants how it "
            "ended there ('orbit-net tx outcome'), and end it here with 'orbit-net tx resolve'",
            identity,
            self.node_id,
            "does not answer" if state is None else f"answers {state}",
            "Ask" if lost else "Bring it back with its log; if that cannot be, ask",
        )

    def _not_reached(self, node: NodeId, message: TransactionMessage, error: BaseException) -> None:
        """Note it. One that the directory does not know is not down but missing: somebody has to know."""
        now = anyio.current_time()
        if not isinstance(error, OrbitError):
            reraise_fatal(error)
            level = self._failures.level(None, now, logging.ERROR)
            _log.log(level, "%r failed", self._sender, exc_info=error)
            return
        # A node that is down comes back. One that the directory does not know may never answer, and the actors that it
        # has locked here stay so until an operator resolves it.
        level = self._failures.level(node, now) if isinstance(error, ClusterError) else logging.DEBUG
        _log.log(level, "%s did not reach %s: %r", type(message).__name__, node, error)

    def __repr__(self) -> str:
        types = ", ".join(sorted(self._behaviours)) or "no type"
        return f"<DurableParticipants of {self.node_id} {self._driver.state}: {types}; {self._core.in_doubt} in doubt>"


@set_module("orbit_net.transactions")
class DurableParticipant:
    """One actor of :class:`DurableParticipants`, as a :class:`TransactionParticipant`.

    All methods raise :class:`StorageError` when the log has failed: the order was not carried out, or may have been.
    """

    __slots__ = ("_owner", "reference")

    def __init__(self, owner: DurableParticipants, reference: AddressableReference) -> None:
        self._owner = owner
        self.reference = as_text(reference)

    @property
    def state(self) -> Any:
        """The state after what is committed."""
        return self._owner.state(self.reference)

    async def read(self) -> str:
        """Return the state after what is committed, as JSON."""
        return await self._owner.read(self.reference)

    async def prepare(
        self, transaction_id: TransactionId, operations: Sequence[TransactionOperation], timeout: float
    ) -> TransactionVote:
        """Vote: yes if the behaviour takes all operations and the actor is not locked."""
        return await self._owner.prepare(self.reference, transaction_id, operations)

    async def commit(self, transaction_id: TransactionId) -> None:
        """Apply what was voted for. Raises :class:`TransactionRefused` for what was never voted for, or is aborted."""
        await self._owner.commit(self.reference, transaction_id)

    async def abort(self, transaction_id: TransactionId, reason: str) -> None:
        """Drop what was voted for. Raises :class:`TransactionRefused` for what is committed."""
        await self._owner.abort(self.reference, transaction_id, reason)

    async def get_transaction_state(self, transaction_id: TransactionId) -> TransactionState | None:
        """Return PREPARED, COMMITTED or ABORTED, or None for a transaction that is not known, or not any more."""
        return await self._owner.status(self.reference, transaction_id)

    def __repr__(self) -> str:
        return f"<DurableParticipant {self.reference} of {self._owner.node_id}>"


def _check_done(message: TransactionMessage) -> None:
    assert isinstance(message, Acknowledge)
    if not message.success:
        raise TransactionRefused(message.error or "no reason given")


def _behaviour_failed(actor: AddressableReference, error: BaseException) -> None:
    reraise_fatal(error)
    _log.error("the behaviour of %s failed", actor, exc_info=error)
