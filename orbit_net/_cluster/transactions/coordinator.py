"""The coordinator of transactions: its core, its log, and its messages."""

from __future__ import annotations

import logging
import time
from contextlib import asynccontextmanager
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Any, Final, Protocol, Self
from uuid import uuid4

import anyio
import anyio.lowlevel

from orbit_net._base.aio.backend import home
from orbit_net._base.aio.tasks import Openable
from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._base.deprecation import renamed_keywords
from orbit_net._base.log.rate_limit import OUTAGE, LogRateLimiter
from orbit_net._base.observe.topics import observed
from orbit_net._base.public import set_module
from orbit_net._base.strict_json import read_json
from orbit_net._base.validation import Timeout, duration
from orbit_net._cluster.transactions.core.config import TransactionConfig
from orbit_net._cluster.transactions.core.coordinator import CoordinatorCore
from orbit_net._cluster.transactions.core.messages import (
    Abort,
    Acknowledge,
    ActorState,
    Prepare,
    Read,
    StateKind,
    TransactionOperation,
    TransactionState,
    Vote,
)
from orbit_net._cluster.transactions.core.read import reading
from orbit_net._cluster.transactions.core.records import stored_decisions
from orbit_net._cluster.transactions.core_driver import CoreDriver
from orbit_net._cluster.transactions.log import MemoryLog
from orbit_net._cluster.transactions.report import Report, ReportedParticipants
from orbit_net._cluster.transactions.transaction_id import TransactionId
from orbit_net._cluster.transactions.transport import BroadcastResult, Delivery, check_result
from orbit_net.errors import (
    ConfigurationError,
    OrbitError,
    StorageError,
    TransactionAborted,
    TransactionError,
    TransactionInDoubt,
    TransactionRefused,
)

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
    from contextlib import AbstractAsyncContextManager
    from types import TracebackType

    from orbit_net._cluster.transactions.core.coordinator import CoordinatorStep
    from orbit_net._cluster.transactions.core.messages import TransactionMessage
    from orbit_net._cluster.transactions.core.records import DecisionRecord
    from orbit_net._cluster.transactions.core.step import News, Outgoing
    from orbit_net._cluster.transactions.core.transaction import Transaction
    from orbit_net._cluster.transactions.log import DecisionLog
    from orbit_net._cluster.transactions.transport import BeginBroadcast, Cancellable, TransactionMessageSender
    from orbit_net.model import AddressableReference, NodeId

_log = logging.getLogger("orbit_net.transactions")


_MOST_ANSWERS: Final = 1_000
"""Messages on their way beside which no late voter is told that his transaction is unknown: he will ask."""


class Dispatcher:
    """Sends each message once at a time to each target, and gives up after ``longest`` seconds, or when votes are late.

    It needs no task for a message where ``sender`` has a ``begin_broadcast`` that takes it.
    """

    def __init__(self, sender: TransactionMessageSender, driver: CoreDriver[DecisionRecord], longest: float) -> None:
        self._sender = sender
        self._begin: BeginBroadcast | None = getattr(sender, "begin_broadcast", None)
        self._driver = driver
        self._longest = longest
        self._failing = LogRateLimiter(OUTAGE)

    def send(self, outgoing: Outgoing, take: Callable[[BroadcastResult], None]) -> None:
        """Send to those of the targets that such a message is not on its way to, and hand the result to ``take``."""
        message, driver = outgoing.message, self._driver
        if outgoing.node is not None and driver.under_way >= _MOST_ANSWERS:
            return
        identity, kind = message.transaction_id.id, type(message)
        # The core has each told again until it answers. To one whose first message is still being tried, the next would
        # only be more of the same.
        asked = [key for target in outgoing.targets if not driver.in_flight(key := (identity, kind, target))]
        if asked:
            targets = [target for _, _, target in asked]
            if self._begin is None or not driver.post(asked, partial(self._post, outgoing, targets), take):
                driver.ask(asked, partial(self._deliver, outgoing, targets), take)

    def _timeout(self, message: TransactionMessage) -> float:
        return message.timeout if isinstance(message, Prepare) else self._longest

    def _post(
        self,
        outgoing: Outgoing,
        targets: list[AddressableReference],
        take: Callable[[BroadcastResult | None], None],
    ) -> Cancellable | None:
        assert self._begin is not None
        message = outgoing.message
        return self._begin(targets, message, take, node=outgoing.node, timeout=self._timeout(message))

    async def _deliver(self, outgoing: Outgoing, targets: list[AddressableReference]) -> BroadcastResult:
        message = outgoing.message
        timeout = self._timeout(message)
        try:
            result = await self._sender.broadcast_message(targets, message, node=outgoing.node, timeout=timeout)
            check_result(result)
        except BaseException as error:  # noqa: BLE001 - a sender of others may raise anything; it is told again
            reraise_fatal(error)
            level = self._failing.level(anyio.current_time(), logging.ERROR)
            _log.log(level, "%r failed", self._sender, exc_info=True)
            reason = error if isinstance(error, OrbitError) else OrbitError(f"{type(error).__name__} in the sender")
            return BroadcastResult(dict.fromkeys(targets, Delivery(reason)))
        return result

    def __repr__(self) -> str:
        return f"<Dispatcher over {self._sender!r}>"


class Waiter:
    """The owner of one transaction: :meth:`update_state` sets ``decided`` and ``finished``, :meth:`fail` sets both."""

    __slots__ = ("decided", "error", "finished", "identity", "retryable", "state", "states")

    def __init__(self, identity: TransactionId) -> None:
        self.identity = identity
        self.decided = anyio.Event()
        self.finished = anyio.Event()
        self.state: TransactionState | None = None
        self.error: OrbitError | None = None
        self.retryable = False
        self.states: Mapping[AddressableReference, str] = {}

    def update_state(self, news: News) -> None:
        """Take notice of the decision, or of the end."""
        self.state = news.state
        self.retryable = news.retryable
        self.states = news.states or self.states
        self.decided.set()
        if news.final:
            self.finished.set()

    def fail(self, error: OrbitError) -> None:
        """Nobody will tell any more."""
        self.error = error
        self.decided.set()
        self.finished.set()

    def result(self) -> TransactionState:
        """Return how it ended, or raise that it did not end well."""
        state = self.state
        if state is None:
            raise self.error or TransactionInDoubt(f"the end of {self.identity} is not known")
        # Some have committed and one never will: neither a success, nor an abort after which all may be tried again.
        if state.kind is StateKind.FAILED:
            raise TransactionError(f"{self.identity} is {state}")
        # COMMITTING is a success as well: it is decided, and those that are missing will be told.
        if not state.kind.commits:
            raise TransactionAborted(state.details or "no reason given", retryable=self.retryable)
        return state


class _Coordinator(Protocol):
    async def add_operation(self, transaction_id: TransactionId, operation: TransactionOperation) -> None: ...

    async def read(self, transaction_id: TransactionId, actor: AddressableReference) -> Any: ...


@set_module("orbit_net.transactions")
class OpenTransaction:
    """A transaction that collects operations.

    Once its block was left well ``state`` is how it ended, and ``states`` what participants were asked for, as JSON.
    """

    def __init__(self, coordinator: _Coordinator, identity: TransactionId) -> None:
        self.id = identity
        self.state: TransactionState | None = None
        self.states: Mapping[AddressableReference, str] = {}
        self._coordinator = coordinator
        self._failed_read: OrbitError | None = None

    @renamed_keywords(target="target_actor", data="operation_data", compensation="compensation_data")
    async def add_operation(
        self,
        target_actor: AddressableReference,
        operation_type: str,
        operation_data: Any = None,
        *,
        compensation_data: Any = None,
    ) -> TransactionOperation:
        """Add an operation with an id of its own, and return it. Raises as the coordinator's method does."""
        operation = TransactionOperation(str(uuid4()), target_actor, operation_type, operation_data, compensation_data)
        await self._coordinator.add_operation(self.id, operation)
        return operation

    async def read(self, actor: AddressableReference) -> Any:
        """Return the state of an actor, which is still the same when the transaction commits; or it does not commit.

        What this transaction is going to do is not in it. Raises as the coordinator's method does.
        """
        try:
            return await self._coordinator.read(self.id, actor)
        except OrbitError as error:
            self._failed_read = error  # for attempts(), which must not retry other errors of the block
            raise

    def __repr__(self) -> str:
        return f"<OpenTransaction {self.id}>"


_FIRST_PAUSE: Final = 0.01
_LONGEST_PAUSE: Final = 0.5


class _Begin(Protocol):
    def __call__(self, *, previous_attempts: int) -> AbstractAsyncContextManager[OpenTransaction]: ...


@set_module("orbit_net.transactions")
class Attempts:
    """An iterator over attempts that ends with the first that is not to be followed by another.

    See :meth:`~orbit_net.transactions.TransactionCoordinator.attempts`. ``number`` counts those that were begun.
    """

    def __init__(self, begin: _Begin, within: float, random: Random | None = None) -> None:
        self.number = 0
        self._begin = begin
        self._within = within
        self._end = 0.0
        self._random = random or Random()
        self._last: TransactionAttempt | None = None

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> TransactionAttempt:
        if self._last is None:
            self._end = anyio.current_time() + self._within
            await anyio.lowlevel.checkpoint()
        elif self._last.again is None:
            raise ConfigurationError("an attempt was not made: use each by 'async with attempt as transaction'")
        elif not self._last.again:
            raise StopAsyncIteration
        else:
            await anyio.sleep(self.pause())
        self._last = TransactionAttempt(self._begin(previous_attempts=self.number), self)
        self.number += 1
        return self._last

    def pause(self) -> float:
        """Return the seconds before the next attempt: by chance, so that those who met do not meet again."""
        return self._random.uniform(0.0, min(_FIRST_PAUSE * 2 ** min(self.number - 1, 16), _LONGEST_PAUSE))

    @property
    def over(self) -> bool:
        """Whether no further attempt may begin."""
        return anyio.current_time() >= self._end

    def __repr__(self) -> str:
        return f"<Attempts, {self.number} made>"


@set_module("orbit_net.transactions")
class TransactionAttempt:
    """One transaction. ``again`` says whether another one follows, once its block was left."""

    def __init__(self, block: AbstractAsyncContextManager[OpenTransaction], owner: Attempts) -> None:
        self.again: bool | None = None
        self._block = block
        self._owner = owner
        self._transaction: OpenTransaction | None = None

    async def __aenter__(self) -> OpenTransaction:
        self.again = False
        self._transaction = await self._block.__aenter__()
        return self._transaction

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool:
        try:
            await self._block.__aexit__(kind, error, trace)
        except TransactionAborted as aborted:
            error = aborted
            self.again = aborted.retryable and not self._owner.over
            if not self.again:
                raise
        else:
            self.again = self._is_retryable(error) and not self._owner.over
        return self.again

    def _is_retryable(self, error: BaseException | None) -> bool:
        """Whether an error of the block comes from the transaction itself, and another attempt may succeed."""
        assert self._transaction is not None
        failed_read, self._transaction._failed_read = self._transaction._failed_read, None  # noqa: SLF001 - same package
        if isinstance(error, TransactionAborted):
            return error.retryable
        return failed_read is not None and error is failed_read and failed_read.retryable

    def __repr__(self) -> str:
        return f"<TransactionAttempt {self._owner.number}>"


_ATTEMPTS: Final = 30.0
"""Seconds after which no further attempt begins."""


@set_module("orbit_net.transactions")
class TransactionCoordinator(Openable):
    """Commits operations on several actors everywhere or nowhere, whatever crashes meanwhile.

    ``sender`` reaches the participants; votes and acknowledgements come in its answers, or by :meth:`receive`. The
    decisions are kept in ``log``, in memory by default: a log on disk, as :class:`DiskLog`, is what lets a restarted
    coordinator keep its word. Using it needs ``async with``, whose entering reads the log and tells its decisions
    again; leaving it stops: what is decided is in the log, everything else is aborted by being unknown.

    Example::

        async with coordinator.transaction() as transaction:
            await transaction.add_operation(alice, "debit", {"amount": 100})
            await transaction.add_operation(bob, "credit", {"amount": 100})
    """

    def __init__(
        self,
        node_id: NodeId,
        sender: TransactionMessageSender,
        *,
        log: DecisionLog | None = None,
        config: TransactionConfig | None = None,
        random: Random | None = None,
    ) -> None:
        self.node_id = node_id
        self.config = config or TransactionConfig()
        self._core = CoordinatorCore(node_id, self.config)
        self._sender = sender
        self._driver: CoreDriver[DecisionRecord] = CoreDriver(
            "a coordinator",
            self._core,
            MemoryLog() if log is None else log,
            send=self._send,
            publish=self._publish,
            failed=self._on_log_failed,
        )
        self._dispatcher = Dispatcher(sender, self._driver, self.config.resend_max)
        self._random = random
        self._latest_ms = 0
        self._odd = LogRateLimiter(OUTAGE)
        self._waiters: dict[TransactionId, Waiter] = {}
        self._before_begin: Callable[[], Awaitable[None]] = anyio.lowlevel.checkpoint

    # --- life ------------------------------------------------------------------------------------

    async def open(self) -> Self:
        """Read the log and go on with what was decided. Raises :class:`StorageError`; nothing is open then."""
        stored = stored_decisions(await self._driver.open())
        if stored.decisions:
            _log.info("%s goes on with %d decisions", self.node_id, len(stored.decisions))
        self._driver.do(self._core.recover(stored, anyio.current_time()))
        if observed.transactions is not None:
            for identity in self._core.transactions:
                self._tell("recover", identity)
        return self

    async def aclose(self) -> None:
        """Stop: who waits for a transaction gets :class:`TransactionInDoubt`, and the log is closed."""
        self._driver.stop()
        # In doubt and not aborted: a decision may be on its way to the disk.
        self._end(TransactionInDoubt(f"the coordinator {self.node_id} has stopped"))
        await self._driver.close()

    @property
    def serving(self) -> bool:
        """Whether it has read its log, and the log works."""
        return self._driver.serving

    @property
    def failure(self) -> OrbitError | None:
        """The first error of the log, after which nothing more is said."""
        return self._driver.failure

    @property
    def under_way(self) -> int:
        """How many transactions are not over: some may be decided, and wait for a participant that is down."""
        return len(self._core.transactions)

    @property
    def unfinished(self) -> tuple[Transaction, ...]:
        """Those transactions, the oldest first; they go on, and are for reading."""
        return tuple(self._core.transactions.values())

    def _check(self) -> None:
        if self._driver.serving:
            return
        if self.failure is not None:
            raise TransactionInDoubt(f"the coordinator {self.node_id} has failed: {self.failure}") from self.failure
        raise ConfigurationError("the coordinator is not open: use it inside 'async with TransactionCoordinator(...)'")

    def _on_log_failed(self, error: StorageError) -> None:
        """Say nothing any more: what the log holds is not known, and only it may say how transactions end."""
        self._end(TransactionInDoubt(f"the decision log failed: {error}"))

    def _end(self, error: OrbitError) -> None:
        for waiter in self._waiters.values():
            waiter.fail(error)

    # --- owners ----------------------------------------------------------------------------------

    async def begin_transaction(self, *, timeout: Timeout = None, previous_attempts: int = 0) -> TransactionId:
        """Begin a transaction, whose votes may take ``timeout``, seconds or a timedelta (the config's without it).

        Who has made more ``previous_attempts`` at the same goes first where others want the same actors. Raises
        :class:`TransactionRefused` when too many are under way. Cancellation: none is begun.
        """
        votes = None if timeout is None else duration("timeout", timeout)
        await self._before_begin()
        self._check()
        number = self._core.next_number()
        now_ms = None
        if not self._core.log_id:
            # Participants order the transactions of a log without an ID by this time, so it must not go back.
            now_ms = self._latest_ms = max(self._latest_ms, int(time.time() * 1_000))
        identity = TransactionId.generate(
            self.node_id,
            log_id=self._core.log_id,
            number=number,
            previous_attempts=previous_attempts,
            now_ms=now_ms,
            random=self._random,
        )
        self._core.begin(identity, home().clock(), votes)
        self._driver.nudge()
        if observed.transactions is not None:
            from orbit_net._cluster.transactions.phase_stats import tell_begin  # noqa: PLC0415 - few observe

            identity = tell_begin(self._core.transactions[identity], self.node_id)
        return identity

    async def add_operation(self, transaction_id: TransactionId, operation: TransactionOperation) -> None:
        """Add an operation; nobody is told of it yet.

        Raises :class:`TransactionRefused` once the transaction is being committed or has ended, for an operation id
        that it has, for one operation too many, and for two actors whose keys have the same text. Cancellation: it is
        not added.
        """
        await anyio.lowlevel.checkpoint()
        self._check()
        self._core.add_operation(transaction_id, operation)

    async def commit_transaction(self, transaction_id: TransactionId) -> TransactionState:
        """Commit, and return when all have: COMMITTED, or COMMITTING if some take longer than the config's time.

        Either way it is decided, and those that are missing are told until they have it. Raises
        :class:`TransactionAborted` when nothing of it takes effect, for a participant said no, could not be reached,
        or was late; whoever can be reached has been told by then. Raises :class:`TransactionInDoubt` when the log
        failed or hangs or the coordinator stopped, :class:`TransactionError` when a participant claims that it cannot
        do what it had voted for, and :class:`TransactionRefused` when there is nothing to commit or it was asked
        before.
        Cancellation aborts a transaction that is not decided.
        """
        return (await self._commit(transaction_id)).result()

    async def _commit(self, transaction_id: TransactionId) -> Waiter:
        # No checkpoint before the core knows: who is cancelled there would leave a transaction that nobody ends.
        self._check()
        step = self._core.commit(transaction_id, home().clock())
        waiter = self._waiters[transaction_id] = Waiter(transaction_id)
        if observed.transactions is not None:
            self._tell("prepare", transaction_id)
        self._driver.do(step)
        try:
            completion = self.config.completion_timeout
            votes = self.config.lock_timeout + self._core.transactions[transaction_id].timeout
            with anyio.move_on_after(votes + completion) as limit:
                await waiter.decided.wait()
                limit.deadline = min(limit.deadline, home().clock() + completion)
                await waiter.finished.wait()
            if not waiter.decided.is_set():
                # The core decides in time, unless the process stood still: then it can still abort. What it has decided
                # is only held back by a disk that hangs.
                self._give_up(transaction_id, "its time is up")
                with anyio.move_on_after(completion):
                    await waiter.decided.wait()
        finally:
            self._waiters.pop(transaction_id, None)
            if not waiter.decided.is_set():
                self._give_up(transaction_id, "its owner was cancelled")
        return waiter

    async def abort_transaction(self, transaction_id: TransactionId, reason: str = "its owner wants it so") -> None:
        """Give a transaction up; those that are prepared are told until they know.

        Raises :class:`TransactionRefused` for one that is decided to commit, or has ended.
        """
        await anyio.lowlevel.checkpoint()
        self._check()
        self._driver.do(self._core.abort(transaction_id, reason, anyio.current_time()))

    @asynccontextmanager
    async def transaction(
        self, *, timeout: Timeout = None, previous_attempts: int = 0
    ) -> AsyncIterator[OpenTransaction]:
        """Begin a transaction that the end of the block commits, and an exception in the block aborts.

        Raises as :meth:`commit_transaction` does; an exception of the block goes on.
        """
        identity = await self.begin_transaction(timeout=timeout, previous_attempts=previous_attempts)
        opened = OpenTransaction(self, identity)
        try:
            yield opened
            waiter = await self._commit(identity)
        except BaseException:
            self._give_up(identity, "its block was left by an exception")
            raise
        opened.state, opened.states = waiter.result(), waiter.states

    def attempts(self, *, within: Timeout = None) -> Attempts:
        """Retry a transaction after a conflict or while a participant is unreachable, for ``within`` (default 30 s).

        Each attempt is a :meth:`transaction`. What it raises goes on, unless it is ``retryable`` and there is time:
        then the loop goes on, after a pause by chance. Who has tried more often goes first, so nobody tries for ever.

        Example::

            async for attempt in coordinator.attempts():
                async with attempt as transaction:
                    await transaction.add_operation(alice, "debit", {"amount": 100})
                    await transaction.add_operation(bob, "credit", {"amount": 100})
        """
        limit = _ATTEMPTS if within is None else duration("within", within)
        return Attempts(self.transaction, limit, self._random)

    async def read(self, transaction_id: TransactionId, actor: AddressableReference) -> Any:
        """Return the state of an actor after what is committed, and have the transaction depend on it.

        If it is another one when the participants are asked, the transaction is aborted, ``retryable``. Raises what the
        sender raises when the actor is not reached, :class:`TransactionRefused` for one that cannot be read, and as
        :meth:`add_operation` does. Cancellation: it is not read.
        """
        self._check()
        answer = await self._sender.send_message(actor, Read(transaction_id), timeout=self.config.resend_max)
        if not isinstance(answer, ActorState):
            raise TransactionRefused(f"{actor} does not say what its state is")
        await self.add_operation(transaction_id, reading(str(uuid4()), actor, answer.state))
        return read_json(answer.state)

    async def snapshot(
        self, actors: Iterable[AddressableReference], *, within: Timeout = None
    ) -> dict[AddressableReference, Any]:
        """Return the states that some actors had at one moment, with each transaction whole or not at all.

        It is a transaction that only reads, made by :meth:`attempts`, and costs as much as others. Raises as
        :meth:`commit_transaction` does.
        """
        wanted = tuple(dict.fromkeys(actors))
        states: Mapping[AddressableReference, str] = {}
        async for attempt in self.attempts(within=within):
            async with attempt as transaction:
                for actor in wanted:
                    await self.add_operation(transaction.id, reading(str(uuid4()), actor))
            states = transaction.states
        for actor in wanted:
            if actor not in states:
                raise TransactionRefused(f"{actor} does not say what its state is")
        return {actor: read_json(states[actor]) for actor in wanted}

    def _give_up(self, transaction_id: TransactionId, reason: str) -> None:
        try:
            self._driver.do(self._core.abort(transaction_id, reason, anyio.current_time()))
        # It was decided meanwhile, and is not given up any more.
        except TransactionRefused as error:
            _log.debug("a transaction was not given up: %s", error)

    # --- others ----------------------------------------------------------------------------------

    async def receive(self, message: Vote | Acknowledge, sender: NodeId) -> None:
        """Take what a participant on the node ``sender`` says.

        Raises :class:`TransactionRefused` for what cannot be: from one who takes no part, of another coordinator.
        """
        await anyio.lowlevel.checkpoint()
        self._check()
        self._driver.do(self._answered(message, sender, anyio.current_time()))

    async def get_transaction_state(self, transaction_id: TransactionId) -> TransactionState:
        """Return how a transaction stands, once that is durable; one that is not known is ABORTED.

        One that was begun with another log is UNKNOWN. Raises :class:`TransactionRefused` for one of another
        coordinator, :class:`TransactionInDoubt` after a failure.
        """
        self._check()
        state = self._core.status(transaction_id)
        try:
            await self._driver.sync()
        except StorageError as error:
            raise TransactionInDoubt(str(error)) from error
        return state

    def report(self, transaction_id: TransactionId) -> Report | None:
        """Return what is known of a transaction that is under way or ended lately."""
        transaction = self._core.get(transaction_id)
        if transaction is None:
            return None
        age = anyio.current_time() - transaction.changed
        updated_at = max(transaction_id.created_at, int((time.time() - age) * 1_000))
        return Report(transaction.state, ReportedParticipants(transaction.participants), updated_at, transaction.homes)

    # --- doing what the core says ----------------------------------------------------------------

    def _publish(self, news: News) -> None:
        if observed.transactions is not None:
            self._tell("end" if news.final else "decide", news.transaction_id, news.state.kind.name.lower())
        waiter = self._waiters.get(news.transaction_id)
        if waiter is not None:
            waiter.update_state(news)

    def _tell(self, phase: str, identity: TransactionId, outcome: str = "") -> None:
        from orbit_net._cluster.transactions.phase_stats import tell_phase  # noqa: PLC0415 - few observe

        known = self._core.get(identity)
        tell_phase("coordinator", phase, identity, self.node_id, known.participants if known else (), outcome)

    def _send(self, outgoing: Outgoing) -> None:
        self._dispatcher.send(outgoing, partial(self._on_delivered, outgoing))

    def _on_delivered(self, outgoing: Outgoing, result: BroadcastResult) -> None:
        identity = outgoing.message.transaction_id
        waiter = self._waiters.get(identity)
        if waiter is not None and isinstance(outgoing.message, Abort):
            # An owner waits for those who can be reached, so that what it does next does not meet their locks. Those
            # who cannot are told for as long as it takes, and nobody waits for that.
            waiter.finished.set()
        now = home().clock()
        for target, delivery in result.deliveries.items():
            if isinstance(delivery.reply, (Vote, Acknowledge)):
                self._take(partial(self._answered, delivery.reply, outgoing.node, now))
            elif delivery.error is not None:
                reason, retryable = str(delivery.error), delivery.error.retryable
                self._take(partial(self._core.undelivered, identity, target, reason, now, retryable=retryable))

    def _answered(self, message: Vote | Acknowledge, sender: NodeId | None, now: float) -> CoordinatorStep:
        if isinstance(message, Vote):
            return self._core.vote(message, now, sender=sender)
        return self._core.acknowledge(message, now)

    def _take(self, step: Callable[[], CoordinatorStep]) -> None:
        """Do what follows from an answer; one that cannot be is noted and left at that."""
        try:
            self._driver.do(step())
        except TransactionRefused as error:
            _log.log(self._odd.level(anyio.current_time()), "an answer to %s was refused: %s", self.node_id, error)

    def __repr__(self) -> str:
        return f"<TransactionCoordinator {self.node_id} {self._driver.state}, {self.under_way} transactions>"
