"""Drives a two-phase commit coordinator: connects its state machine to its log, its sender and its callers."""

from __future__ import annotations

import logging
import time
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Self

import anyio
import anyio.lowlevel

from orbit_net._base.aio.backend import current_backend
from orbit_net._base.aio.failing_loops import checkpoint_failures
from orbit_net._base.aio.lifecycle import Openable
from orbit_net._base.log.rate_limit import OUTAGE, LogRateLimiter
from orbit_net._base.observe.coordinators import CoordinatorStatus, open_coordinators
from orbit_net._base.observe.topics import observed
from orbit_net._base.strict_json import read_json
from orbit_net._base.validation import Timeout, duration, instance
from orbit_net._transports.common.feature_settings import TransactionConfig
from orbit_net._transports.common.repetition import is_repeatable, repeated_write
from orbit_net._transports.transactions.attempt import Attempt
from orbit_net._transports.transactions.coordinating.core import DispatchedCore
from orbit_net._transports.transactions.coordinating.dispatcher import Dispatcher, is_not_found
from orbit_net._transports.transactions.coordinating.failures import by_precedence, has_failure
from orbit_net._transports.transactions.coordinating.open_transaction import OpenTransaction
from orbit_net._transports.transactions.coordinating.waiter import OutcomeWaiter
from orbit_net._transports.transactions.core.commits import first_number
from orbit_net._transports.transactions.core.coordinator import FORGOTTEN
from orbit_net._transports.transactions.core.effects import Outgoing
from orbit_net._transports.transactions.core.messages import (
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
from orbit_net._transports.transactions.core.read import InitialText, is_read
from orbit_net._transports.transactions.core.records import Decided
from orbit_net._transports.transactions.core.texts import check_actor
from orbit_net._transports.transactions.core.transaction import Phase
from orbit_net._transports.transactions.core_driver import CoreDriver
from orbit_net._transports.transactions.phase_stats import emit_begin, emit_phase
from orbit_net._transports.transactions.replicated.decisions import GroupDecisions
from orbit_net._transports.transactions.report import Report
from orbit_net._transports.transactions.sending.grpc_transport import manual_state
from orbit_net._transports.transactions.sending.manual import NOT_COORDINATED
from orbit_net._transports.transactions.sending.route import Route
from orbit_net._transports.transactions.storage.disk import DiskLog, DiskVoteLog
from orbit_net._transports.transactions.storage.journal import check_log
from orbit_net._transports.transactions.storage.log import MemoryLog, MemoryVoteLog, without_log
from orbit_net._transports.transactions.transaction_id import (
    TransactionId,
    find_id,
    is_decided_by_group,
    is_marked,
    marked_uuid,
    random_uuid,
)
from orbit_net.errors import (
    ConfigurationError,
    OrbitError,
    OrbitTimeout,
    StorageError,
    TransactionAborted,
    TransactionInDoubt,
    TransactionRefused,
)
from orbit_net.model import AddressableReference

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Iterator
    from contextvars import Context
    from random import Random

    from orbit_net._transports.transactions.core.coordinator import CoordinatorEffects
    from orbit_net._transports.transactions.core.effects import News
    from orbit_net._transports.transactions.core.read_set import ReadSet
    from orbit_net._transports.transactions.core.records import DecisionRecord, StoredDecisions
    from orbit_net._transports.transactions.core.transaction import Transaction
    from orbit_net._transports.transactions.replicated.actors import ReplicatedActors
    from orbit_net._transports.transactions.storage.log import DecisionLog
    from orbit_net._transports.transactions.transport import BroadcastResult, Delivery, TransactionMessageSender
    from orbit_net.model import NodeId

_log = logging.getLogger("orbit_net.transactions")

_REFUSED_REMEDY: Final = (
    "If a participant's node has started without its data, restart it with that data, and it commits. Otherwise "
    "reconcile the data by hand. Then call coordinator.forget() for what remains in coordinator.refused_commits"
)


class CoordinatorEngine(Openable):
    """Implements :class:`~orbit_net.transactions.TransactionCoordinator`, which documents the methods of the same name.

    The node's other parts call it directly. On a member of a Raft group, ``actors`` are those of the group.
    """

    def __init__(
        self,
        node_id: NodeId,
        sender: TransactionMessageSender,
        *,
        log: DecisionLog | None = None,
        config: TransactionConfig | None = None,
        random: Random | None = None,
        actors: ReplicatedActors | None = None,
        before_begin: Callable[[], Awaitable[None]] = anyio.lowlevel.checkpoint,
    ) -> None:
        self.node_id = node_id
        instance("config", config, TransactionConfig)
        if log is not None:
            check_log(log, "a DecisionLog, such as DiskLog(folder)", (DiskVoteLog, MemoryVoteLog))
        if isinstance(log, DiskLog):
            log.belong_to(node_id)
        self.config = config or TransactionConfig()
        self._core = self._new_core()
        self._sender = sender
        self.driver: CoreDriver[DecisionRecord] = CoreDriver(
            "a coordinator",
            self._core,
            MemoryLog() if log is None else log,
            send=self._send,
            publish=self._publish,
            failed=self._on_log_failed,
        )
        self.route = Route(sender)
        self._dispatcher = Dispatcher(self.route, self.driver, self.config)
        self._core.dispatcher = self._dispatcher  # a cycle: it needs the driver of that core
        self.group = None if actors is None else GroupDecisions(actors, self._core, self.driver)
        self.replicated_types: Collection[str] = () if actors is None else actors.types
        self.submitted = 0
        """The transactions in flight that have bypassed the core."""
        self._has_log = log is not None
        self._is_in_memory = log is None or (isinstance(log, MemoryLog) and not log.blocking)
        self._is_migrated = False
        self._run_id: int | None = None
        self._first_number = 0
        self.random = random
        self._latest_ms = 0
        self._rejection_log = LogRateLimiter(OUTAGE)
        self._waiters: dict[TransactionId, OutcomeWaiter] = {}
        self._functions: dict[TransactionId, anyio.CancelScope] = {}
        self.wait_for_log: Callable[[], Awaitable[None]] | None = None
        """Of a coordinator that may open in an outage of its log: waits until a transaction can begin."""
        self.before_begin = before_begin
        """Waits until a transaction may begin. Always a checkpoint."""

    def _new_core(self) -> DispatchedCore:
        return DispatchedCore(self.node_id, self.config, self._record)

    def hold_with(self, wait: Callable[[], Awaitable[None]]) -> None:
        """Have each transaction await ``wait``, which must be a checkpoint, before it begins."""
        self.before_begin = wait

    # --- lifecycle -------------------------------------------------------------------------------

    async def open(self) -> Self:
        """Recover the log, and resend the commits that are not yet acknowledged."""
        self._bind_loop()
        stored: StoredDecisions = await self.driver.open()
        self._is_migrated = stored.history.is_migrated
        self._run_id = stored.history.runs.get(stored.opened)
        self._first_number = first_number(stored.opened)
        owners = {record.transaction_id.coordinator for record in stored.decisions if isinstance(record, Decided)}
        # No error: the end of a commit is logged lazily, so a node that was killed and renamed usually has one.
        for owner in owners - {self.node_id}:
            _log.warning(
                "the decision log of %s has commits of %s that may be unfinished, and participants accept them only "
                "from that node. Check the path, or run the node under that ID until they have finished",
                self.node_id,
                owner,
            )
        if stored.decisions:
            _log.info("%s recovered %d unfinished commit decisions from its log", self.node_id, len(stored.decisions))
        self.driver.do(self._core.recover(stored, anyio.current_time()))
        self._warn_of_refused()
        if observed.transactions is not None:
            for identity in self._core.transactions:
                self._emit("recover", identity)
        open_coordinators.add(self, type(self).status)
        return self

    def status(self) -> CoordinatorStatus:
        """Return the status for the metrics. Another thread may call this."""
        transactions = list(dict.values(self._core.transactions))  # in one step, unlike the methods of OrderedDict
        unfinished = [each.id.created_at / 1_000 for each in transactions if each.phase is Phase.COMMITTING]
        return CoordinatorStatus(str(self.node_id), unfinished, len(self._core.refused))

    def _warn_of_refused(self) -> None:
        if refused := self._core.refused:
            _log.warning(
                "%s keeps %d commits that participants refused. %s", self.node_id, len(refused), _REFUSED_REMEDY
            )

    async def aclose(self) -> None:
        """Stop, close the log, and send the decisions that no log will resend."""
        self._check_loop("a coordinator")
        open_coordinators.discard(self)
        messages = self._final_messages() if self.driver.serving else []
        self.driver.stop()
        # In doubt, not aborted: a commit decision may be being written.
        self._end(TransactionInDoubt(f"the coordinator {self.node_id} has stopped"))
        await self.driver.close()
        if messages:
            await self._dispatcher.send_finally(messages)

    def _final_messages(self) -> list[Outgoing]:
        """Return the decisions that no log will resend after the coordinator has closed."""
        messages = []
        for transaction in self._core.transactions.values():
            phase = transaction.phase
            if phase is Phase.PREPARING:
                abort = Abort(transaction.id, f"the coordinator {self.node_id} has stopped")
                messages.append(Outgoing(abort, tuple(transaction.participants.values())))
            elif phase is Phase.ABORTING or (phase is Phase.COMMITTING and self._is_in_memory):
                messages.append(transaction.outgoing())
        return messages

    @property
    def serving(self) -> bool:
        """Whether transactions can run."""
        return self.driver.serving

    @property
    def under_way(self) -> int:
        """The number of unfinished transactions."""
        return len(self._core.transactions) + self.submitted

    def make_room(self) -> None:
        """Raise :class:`TransactionRefused` unless a further transaction may bypass the core."""
        self._core.make_room(self.submitted)

    def may_bypass_core(self, actors: Iterable[AddressableReference]) -> bool:
        """Return whether a transaction on actors in text form could begin, and would overtake none of the core's."""
        return self._has_log and bool(self._core.log_id) and self.serving and not self._core.is_busy(actors)

    @property
    def unfinished(self) -> tuple[Transaction, ...]:
        """The unfinished transactions, oldest first."""
        return tuple(self._core.transactions.values())

    @property
    def refused_commits(self) -> list[TransactionId]:
        """The commits that a participant has refused, oldest first."""
        return list(self._core.refused)

    @checkpoint_failures
    async def forget(self, transaction_id: TransactionId | str) -> None:
        """Durably turn a refused commit into a finished one."""
        self.check_serving()
        transaction_id = find_id(transaction_id, self._core.refused)
        self.driver.do(self._core.forget(transaction_id))
        await self._sync()
        if self.group is not None:
            await self.group.delete_forgotten()

    async def _sync(self) -> None:
        try:
            await self.driver.sync()
        except StorageError as error:
            raise TransactionInDoubt(str(error)) from error

    def check_serving(self) -> None:
        """Raise unless the coordinator is open on this event loop, and has not failed."""
        self._check_loop("a coordinator")
        if self.driver.serving:
            return
        failure = self.driver.failure
        if failure is not None:
            raise TransactionInDoubt(f"the coordinator {self.node_id} has failed: {failure}") from failure
        raise ConfigurationError(
            "the coordinator is not open: enter it, or the node that has it, with 'async with'. "
            "If it was open, see the log for why it has stopped"
        )

    def _on_log_failed(self, error: StorageError) -> None:
        """Fail all waiting callers: only the log determines outcomes, and its contents are now unknown."""
        self._end(TransactionInDoubt(f"the decision log failed: {error}"))

    def _end(self, error: OrbitError) -> None:
        for waiter in self._waiters.values():
            waiter.fail(error)
        for scope in self._functions.values():
            scope.cancel()

    # --- application interface -------------------------------------------------------------------

    def new_attempt(self, timeout: Timeout = None, previous_attempts: int = 0) -> Attempt:
        """Return the attempt of a transaction that the program repeats itself."""
        return Attempt(self.config.timeout if timeout is None else duration("timeout", timeout), previous_attempts)

    async def begin(self, attempt: Attempt) -> TransactionId:
        """Start a transaction and return its ID."""
        await self.before_begin()
        group = None
        if self.group is not None and self.group.decides(attempt):
            self.check_serving()
            group = await self.group.cluster_id(attempt)
        self.check_serving()
        if not self._has_log:
            raise without_log(f"{self.node_id} cannot coordinate transactions", "log=MemoryLog()")
        identity = self.new_id(attempt.number, group=group)
        self._core.begin(identity, current_backend().clock(), attempt.timeout)
        self.driver.nudge()
        if observed.transactions is not None:
            transaction = self._core.transactions[identity]
            identity = transaction.id = emit_begin(identity, self.node_id)
        return identity

    def new_id(self, previous_attempts: int = 0, *, group: int | None = None) -> TransactionId:
        """Return an ID that no transaction of the log has."""
        number = self._core.next_number()
        log_id = self._core.log_id
        now_ms = int(time.time() * 1_000)
        if not log_id:
            # Participants order the transactions of a log without an ID by this time, so it must not go back.
            now_ms = self._latest_ms = max(self._latest_ms, now_ms)
        uuid = marked_uuid(self._run_id or log_id, self.random, group=group)
        return TransactionId(uuid, self.node_id, now_ms, log_id, number, previous_attempts)

    def has_issued(self, identity: TransactionId) -> bool:
        """Return whether :meth:`new_id` has returned an ID since the log was opened."""
        return identity.number >= self._first_number and is_marked(identity.id, self._run_id or self._core.log_id)

    async def add_operation(self, transaction_id: TransactionId, operation: TransactionOperation) -> None:
        """Add an operation to a transaction."""
        await anyio.lowlevel.checkpoint()
        self.add_operations(transaction_id, (operation,))

    def add_operations(self, transaction_id: TransactionId, operations: Iterable[TransactionOperation]) -> None:
        """Add operations to a transaction. Never waits."""
        self.check_serving()
        for operation in operations:
            self._core.add_operation(transaction_id, operation)

    @checkpoint_failures
    async def commit_transaction(self, transaction_id: TransactionId) -> TransactionState:
        """Commit a transaction, and wait for its outcome."""
        attempt = self.new_attempt()
        self._finish_operations(self._core.transactions.get(transaction_id), attempt)
        return (await self._commit(transaction_id, attempt)).result()

    def _finish_operations(self, transaction: Transaction | None, attempt: Attempt) -> None:
        """Check and complete the operations that a program has added, before their commit."""
        if transaction is None or transaction.phase is not Phase.ACTIVE:
            return  # the commit reports it
        if attempt.key is None and is_repeatable() and not all(map(is_read, transaction.operations.values())):
            raise repeated_write("commit another transaction")
        if transaction.reads is not None:
            transaction.reads.attach_initial_states(
                transaction.operations, is_retry=transaction.id.previous_attempts > 0
            )

    async def _commit(self, transaction_id: TransactionId, attempt: Attempt) -> OutcomeWaiter:
        self.check_serving()
        transaction, group = self._core.transactions.get(transaction_id), self.group
        is_active = transaction is not None and transaction.phase is Phase.ACTIVE
        if group is None or transaction is None or not (is_active and is_decided_by_group(transaction.id)):
            return await self._prepare(transaction_id)
        try:
            proposal = await group.propose(transaction, attempt)
        except BaseException as error:
            reason = str(error) if isinstance(error, TransactionAborted) else "the caller was cancelled"
            self._abort_if_undecided(transaction_id, reason)
            raise
        waiter = await self._prepare(transaction_id)
        if proposal.error is not None:
            raise proposal.error
        if not (proposal.is_submitted or waiter.retryable or waiter.error):
            await group.check_reads(proposal, attempt.wait_limit(transaction.timeout))
        return waiter

    def _record(self, transaction: Transaction) -> None:
        assert self.group is not None
        self._context_of(transaction.id).copy().run(self.group.record, transaction)

    async def _prepare(self, transaction_id: TransactionId) -> OutcomeWaiter:
        # No checkpoint before this reaches the core: a cancellation there would leave the transaction unfinished.
        self.check_serving()
        effects = self._core.commit(transaction_id, current_backend().clock())
        waiter = self._waiters[transaction_id] = OutcomeWaiter(transaction_id)
        if observed.transactions is not None:
            self._emit("prepare", transaction_id)
        self.driver.do(effects)
        try:
            completion = self.config.completion_timeout
            transaction = self._core.transactions[transaction_id]
            votes = self.config.lock_timeout + transaction.timeout
            await waiter.wait(votes + completion, completion)
            if not waiter.decided.is_set():
                # The core times out by itself unless the process was paused, so abort here. If it has already decided,
                # only a stalled disk is delaying the result.
                self._abort_if_undecided(transaction_id, "the transaction timed out")
                with anyio.move_on_after(completion):
                    await waiter.decided.wait()
        finally:
            if not waiter.decided.is_set():
                self._abort_if_undecided(transaction_id, "the caller was cancelled")
            self._waiters.pop(transaction_id, None)
        waiter.refusal = transaction.own_reason
        return waiter

    async def abort_transaction(self, transaction_id: TransactionId, reason: str = "aborted by caller") -> None:
        """Abort a transaction."""
        await anyio.lowlevel.checkpoint()
        self.check_serving()
        self.driver.do(self._core.abort(transaction_id, reason, anyio.current_time()))

    @asynccontextmanager
    async def transaction(self, attempt: Attempt) -> AsyncIterator[OpenTransaction]:
        """Run a block as a transaction, which commits on normal exit and aborts on an exception."""
        identity = await self.begin(attempt)
        transaction = self._core.transactions[identity]
        opened = OpenTransaction(self, identity, attempt)
        try:
            try:
                yield opened
            except Exception as error:
                await self._check_reads_of_failed(transaction, attempt, error)
                raise
            if attempt.unadded:
                raise ConfigurationError(
                    "the transaction has aborted, since a call of add_operation() was not awaited before its end"
                )
            if attempt.may_be_empty and transaction.phase is Phase.ACTIVE and not transaction.operations:
                self._abort_if_undecided(identity, "it has no operations")
                return
            self._finish_operations(transaction, attempt)
            if attempt.skippable_until is not None:
                await self._abort_in_outage(transaction, attempt, attempt.skippable_until)
            waiter = await self._commit(identity, attempt)
        except BaseException:
            self._abort_if_undecided(identity, "the transaction block raised an exception")
            raise
        opened.state, opened.states = waiter.result(), waiter.states

    async def _check_reads_of_failed(self, transaction: Transaction, attempt: Attempt, error: Exception) -> None:
        """Raise a retryable abort in place of a program's ``error``, if that may rest on a state that never existed."""
        reads = transaction.reads
        if reads is None or transaction.phase is not Phase.ACTIVE or error in attempt.failed_reads:
            return
        actors = list(dict.fromkeys(each.target_actor for each in reads.operations))
        if reads.is_one_instant or all(actor in attempt.view for actor in actors):
            return
        self._abort_if_undecided(transaction.id, "the transaction block raised an exception")
        cause = "an actor has changed between them"
        if not reads.has_changed:
            check = Attempt(attempt.wait_limit(transaction.timeout), attempt.number, attempt.deadline)
            try:
                async with self.transaction(check) as validation:
                    self.add_operations(validation.id, reads.operations)
            except OrbitError as failure:
                cause = str(failure)
            else:
                return
        attempt.is_committing = True
        attempt.torn = actors
        reason = f"it has raised {type(error).__name__} after reads that may not be of one instant: {cause}"
        raise TransactionAborted(reason, retryable=True) from error

    async def _abort_in_outage(self, transaction: Transaction, attempt: Attempt, until: float) -> None:
        """Raise :class:`TransactionAborted` before any Prepare, if a participant's node or database is still down."""
        if transaction.id not in self._core.transactions or not self.serving:
            return  # the commit reports it
        hosted = [
            each for each in transaction.participants.values() if each.addressable_type not in self.replicated_types
        ]
        obstacle = await self.route.find_outage(transaction.id, hosted)
        if obstacle is not None and anyio.current_time() < until and transaction.phase is Phase.ACTIVE and self.serving:
            self._abort_if_undecided(transaction.id, obstacle.reason)
            attempt.skipped_for = obstacle
            raise TransactionAborted(obstacle.reason, retryable=True)

    @contextmanager
    def while_active(self, identity: TransactionId) -> Iterator[None]:
        """Cancel the block if its transaction ends, as at ``idle_timeout``, and raise :class:`TransactionAborted`."""
        transaction = self._core.transactions[identity]
        with anyio.CancelScope() as scope:
            self._functions[identity] = scope
            try:
                yield
            finally:
                del self._functions[identity]
        if scope.cancel_called:
            raise TransactionAborted(transaction.reason or f"the coordinator {self.node_id} has stopped")

    @checkpoint_failures
    async def read(self, transaction_id: TransactionId, actor: AddressableReference, attempt: Attempt) -> Any:
        """Return an actor's committed state, and add it to the transaction's read set."""
        self.check_serving()
        instance("actor", actor, AddressableReference, optional=False)
        check_actor("the actor", actor)
        reads = self._core.check_read(transaction_id, actor)
        timeout = attempt.wait_limit(self.config.resend_max)
        if (text := attempt.view.get(actor)) is not None:
            reads.has_hosted = True  # likewise, only a validation can relate it to a later read
        elif self.group is not None and actor.addressable_type in self.replicated_types:
            text = await self.group.actors.read(actor, reads, timeout)
        else:
            text = await self._read_hosted(transaction_id, actor, reads, timeout)
        await anyio.lowlevel.checkpoint()
        self.check_serving()
        return read_json(self._core.add_read(transaction_id, random_uuid(), actor, text))

    async def _read_hosted(
        self, transaction_id: TransactionId, actor: AddressableReference, reads: ReadSet, timeout: float
    ) -> str:
        answer = await self._sender.send_message(actor, Read(transaction_id), timeout=timeout)
        if not isinstance(answer, ActorState):
            raise TransactionRefused(f"transactional read failed: the actor {actor} did not return its state")
        reads.has_hosted = True
        return InitialText(answer.state) if answer.is_initial else answer.state

    def _abort_if_undecided(self, transaction_id: TransactionId, reason: str) -> None:
        try:
            self.driver.do(self._core.abort(transaction_id, reason, anyio.current_time()))
        # It has been decided in the meantime.
        except TransactionRefused as error:
            _log.debug("could not abort a transaction: %s", error)

    # --- interface to the service ----------------------------------------------------------------

    async def receive(self, message: Vote | Acknowledge, sender: NodeId) -> None:
        """Process a vote or acknowledgement from a participant on the node ``sender``."""
        await anyio.lowlevel.checkpoint()
        self.check_serving()
        if not self._is_manual(message.transaction_id):  # the core would answer a yes vote with Abort
            self.driver.do(self._answered(message, sender, anyio.current_time()))

    @checkpoint_failures
    async def get_transaction_state(self, transaction_id: TransactionId) -> TransactionState:
        """Return the durable state of a transaction."""
        self.check_serving()
        state = self._core.outcome(transaction_id)
        if state is FORGOTTEN and self._is_manual(transaction_id):
            state = NOT_COORDINATED
        await self._sync()
        if self.group is not None and is_decided_by_group(transaction_id) and self._core.get(transaction_id) is None:
            return await self.group.state_for_program(transaction_id)
        return state

    def _is_manual(self, identity: TransactionId) -> bool:
        """Return whether a transaction names this node, but the coordinator has not run it; see :mod:`.manual`."""
        core = self._core
        if identity.log_id or identity.coordinator != self.node_id or core.get(identity) is not None:
            return False
        # Releases before 0.8.0 did not mark their UUIDs. Those with a log of format 1 did not number them either.
        marks = (*core.runs.values(), core.log_id)
        if any(is_marked(identity.id, mark) for mark in marks) or (identity.number and not core.log_id):
            return False
        return not self._is_migrated or manual_state(self._sender, identity) is not None

    def report(self, transaction_id: TransactionId) -> Report | None:
        """Return the state and participants of an unfinished or recently finished transaction, or None."""
        transaction = self._core.get(transaction_id)
        if transaction is None:
            return None
        age = anyio.current_time() - transaction.changed
        updated_at = max(transaction_id.created_at, int((time.time() - age) * 1_000))
        return Report(transaction.state, dict(transaction.participants), updated_at, transaction.homes)

    # --- executing the core's effects ------------------------------------------------------------

    def _publish(self, news: News) -> None:
        if observed.transactions is not None:
            self._emit("end" if news.final else "decide", news.transaction_id, news.state.kind.name.lower())
        if news.state.kind is StateKind.FAILED:
            _log.warning(
                "the commit of %s was refused by %r. %s", news.transaction_id, news.state.details, _REFUSED_REMEDY
            )
        if self.group is not None:
            self.group.notice_finished()
        waiter = self._waiters.get(news.transaction_id)
        if waiter is not None:
            waiter.update_state(news)
        elif news.state.kind.aborts and news.transaction_id in self._functions:
            self._functions[news.transaction_id].cancel()

    def _emit(self, phase: str, identity: TransactionId, outcome: str = "") -> None:
        known = self._core.get(identity)
        actors = (*known.participants, *known.replicated) if known else ()
        emit_phase("coordinator", phase, identity, self.node_id, actors, outcome)

    def _context_of(self, identity: TransactionId) -> Context:
        """Return the context variables of a transaction's caller, or the node's if that has left.

        The current ones may be another request's, whose transaction has just made way for this one.
        """
        waiter = self._waiters.get(identity)
        return self.driver.tasks.context if waiter is None else waiter.context

    def _send(self, outgoing: Outgoing) -> None:
        context = self._context_of(outgoing.message.transaction_id)
        context.copy().run(self._dispatcher.send, outgoing, partial(self._on_delivered, outgoing))

    def _on_delivered(self, outgoing: Outgoing, result: BroadcastResult) -> None:
        identity = outgoing.message.transaction_id
        waiter = self._waiters.get(identity)
        if waiter is not None and isinstance(outgoing.message, Abort):
            # The caller waits for one round of Aborts, so that its next transaction does not hit their locks.
            # Unreachable participants are retried in the background.
            waiter.finished.set()
        now = current_backend().clock()
        has_timed_out = False
        responses: Iterable[tuple[AddressableReference, Delivery]] = result.deliveries.items()
        if isinstance(outgoing.message, Prepare) and has_failure(result):
            self.route.record_outages(identity, result)
            responses = by_precedence(result, outgoing.message.operations)
        for target, delivery in responses:
            if isinstance(delivery.reply, (Vote, Acknowledge)):
                self._take(partial(self._answered, delivery.reply, outgoing.node, now))
                continue
            if delivery.error is None:
                continue  # the reply comes as a separate message
            if is_not_found(delivery.error):
                self._take(partial(self._core.not_found, outgoing.message, target, now))
            if isinstance(outgoing.message, Prepare):
                self._take(partial(self._core.not_prepared, identity, target, delivery.error, result))
            elif isinstance(delivery.error, OrbitTimeout):
                has_timed_out = True
        if has_timed_out:
            self._dispatcher.extend(outgoing.message)

    def _answered(self, message: Vote | Acknowledge, sender: NodeId | None, now: float) -> CoordinatorEffects:
        if isinstance(message, Vote):
            return self._core.vote(message, now, sender=sender)
        return self._core.acknowledge(message, now)

    def _take(self, handle: Callable[[], CoordinatorEffects]) -> None:
        """Execute the effects that a response causes. An invalid response is logged and ignored."""
        try:
            self.driver.do(handle())
        except TransactionRefused as error:
            _log.log(
                self._rejection_log.level(anyio.current_time()),
                "coordinator %s rejected a participant's response: %s",
                self.node_id,
                error,
            )

    def __repr__(self) -> str:
        return f"<CoordinatorEngine {self.node_id} {self.driver.state}, {self.under_way} transactions>"
