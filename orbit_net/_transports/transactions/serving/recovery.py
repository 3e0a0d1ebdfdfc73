"""Calls a program's own participants, and queries coordinators on their behalf. :mod:`.branches` has the rules.

A service is not opened or closed. So the background task, which exists only while a branch is unfinished, belongs to
the ``recovering()`` block or to a server of the service. Without either, it belongs to the sender.

An idempotent method need not be safe beside itself. So a decision that no request has asked for runs alone: it starts
only while no method of its branch runs, and requests for that branch wait until it has ended.

If such a decision may have nothing left to do, it also waits for one of the participant's :mod:`.gaps`. Under
``recovering()`` it does not: that participant names its transactions, so it tells them apart.

Orbit-RS sends each decision once, and waits for an acknowledgement in a separate message. So recovery sends that when
its own attempt has ended.

Without ``recovering()``:

- The service assumes that you have one connection, whose ``abort`` rolls back whatever is open. So it holds a repeated
  decision until your other transactions have ended, and logs a warning after 5 s. A ``prepare`` that waits for the lock
  of such a transaction can time out.
- A failed ``abort`` is retryable only after a vote other than NO.
- The service knows only the Prepares of this process, and at most 50,000 undecided ones. It does not find what a thread
  prepares after its ``prepare`` was cancelled, as with ``asyncio.to_thread()``.

No query is sent if the participant's ``get_transaction_state`` reports COMMITTED or ABORTED. If ``commit`` or ``abort``
fails without refusing, the sender's ``TransactionRefused`` is ``retryable``.
"""

from __future__ import annotations

import logging
from collections import deque
from contextlib import asynccontextmanager, nullcontext, suppress
from inspect import isawaitable
from math import inf
from typing import TYPE_CHECKING, Final, TypeAlias

import anyio

from orbit_net._base.aio.backend import current_backend
from orbit_net._base.aio.gather import drain
from orbit_net._base.aio.tasks import TaskOwner, start_shared
from orbit_net._base.aio.user_errors import reraise_for_caller
from orbit_net._base.contracts import check_awaitable
from orbit_net._base.log.rate_limit import KeyedLogRateLimiter
from orbit_net._base.lru import BoundedDict
from orbit_net._base.validation import invalid_argument
from orbit_net._rpc.server.call import watch_connection
from orbit_net._transports.transactions.core.messages import (
    Abort,
    Acknowledge,
    Commit,
    QueryStatus,
    StateKind,
    StatusResponse,
    TransactionVote,
    VoteKind,
)
from orbit_net._transports.transactions.core.refusals import OwnRefusal, as_refusal
from orbit_net._transports.transactions.participating.participants import DurableParticipant
from orbit_net._transports.transactions.sending.causes import NoParticipant
from orbit_net._transports.transactions.sending.grpc_transport import ask_for_outcome, messenger_of
from orbit_net._transports.transactions.serving.authorization import state_for_participant
from orbit_net._transports.transactions.serving.branches import MAX_BRANCHES, Branch, Branches, decision_of
from orbit_net._transports.transactions.serving.gaps import Gaps
from orbit_net._transports.transactions.transaction_id import (
    NAME_PREFIX,
    TransactionId,
    is_decided_by_group,
    is_manual,
    name_of,
    reference_of,
)
from orbit_net.errors import ConfigurationError, DecodeError, InvocationFailed, OrbitError, TransactionRefused

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator

    from orbit_net._transports.transactions.behaviour import Participants, TransactionParticipant
    from orbit_net._transports.transactions.core.messages import (
        Prepare,
        TransactionMessage,
        TransactionOperation,
        TransactionState,
    )
    from orbit_net._transports.transactions.serving.branches import Decision, Name
    from orbit_net._transports.transactions.serving.databases import Databases
    from orbit_net._transports.transactions.serving.service import TransactionService
    from orbit_net._transports.transactions.transport import TransactionMessageSender
    from orbit_net.model import NodeId

    ListPrepared: TypeAlias = Callable[[], Awaitable[Iterable[str]] | Iterable[str]]

_TICK: Final = 0.5
"""Seconds between checks for due branches. Polling spares each transaction a timer."""
_SCAN_INTERVAL: Final = 5.0
"""Seconds between scans of the program's database: one cheap query, and a short time for a forgotten row lock."""
_CALL_TIMEOUT: Final = 30.0
"""Seconds for a method of the program: the default ``request_timeout``."""
_SHIELDED_TIMEOUT: Final = 2.0
"""Seconds for the decision after a late ``prepare``, which delays a server's close. A slower one is repeated."""
_LONG_HOLD: Final = 5.0
"""Seconds for which a decision is held before a warning: far above a usual vote, and well below its timeout."""
_PAUSE: Final = 2.0
"""Seconds without queries to a coordinator that has not responded, however many transactions wait for it."""
_CONCURRENT: Final = 4
"""Transactions of one coordinator that are recovered at once. Each may need a database connection."""
_PER_ROUND: Final = 100
"""Transactions of one coordinator per tick, which limits the queries to one that has lost its log."""
_MAX_ROUNDS: Final = 64
"""Coordinators that are queried at once. An unauthenticated peer can name any number."""
_NO: Final = VoteKind.NO  # hot path: an enum's members are slow to look up

_log = logging.getLogger("orbit_net.transactions")


class Origin:
    """The request that is being handled. Hot path: all its targets share these lookups.

    Attributes:
        is_orbit_rs: Whether its sender takes replies as separate messages. An orbit_net node takes them inline.
        is_disconnected: Returns whether its connection has closed.
        clock: Returns the event loop's time.
    """

    __slots__ = ("clock", "is_disconnected", "is_orbit_rs")

    def __init__(self, *, is_orbit_rs: bool) -> None:
        self.is_orbit_rs = is_orbit_rs
        self.is_disconnected = watch_connection()
        self.clock = current_backend().clock


class Recovery:
    """Runs the methods of a service's participants, and brings each branch to its outcome.

    The built-in participants recover by themselves, and get no branch. Only a node with a database has ``databases``.
    """

    def __init__(self, service: TransactionService, sender: TransactionMessageSender | None) -> None:
        self._service = service
        self._sender = sender
        self.databases: Databases | None = None
        self._branches = Branches()
        self._owners: list[TaskOwner] = []
        self._watcher: TaskOwner | None = None
        self._is_scanning = False
        self._executing: dict[tuple[TransactionId, Name], anyio.Event] = {}
        self._gaps = Gaps(self._branches)
        self._orbit_rs: BoundedDict[NodeId, None] = BoundedDict(_MAX_ROUNDS)
        """The coordinators that have sent a decision as Orbit-RS does."""
        self._rounds: set[NodeId] = set()
        self._paused_until: BoundedDict[NodeId, float] = BoundedDict(_MAX_ROUNDS)
        self._logged = KeyedLogRateLimiter()

    @property
    def hosted(self) -> Participants:
        """All participants of the service."""
        return self._service.participants if self.databases is None else self.databases

    def use_databases(self, databases: Databases) -> None:
        """Find the participants in ``databases`` from now on, which include the built-in ones."""
        self.databases = databases

    # --- requests --------------------------------------------------------------------------------

    async def prepare(
        self,
        participant: TransactionParticipant,
        name: Name,
        message: Prepare,
        operations: tuple[TransactionOperation, ...],
        origin: Origin,
    ) -> object:
        """Prepare a participant with its own ``operations`` of the message, and return what should be a vote."""
        identity = message.transaction_id
        if type(participant) is DurableParticipant:
            return await participant.prepare(identity, operations, message.timeout)
        if self._executing or self._gaps.held:
            await self._wait_for_recovery(identity, name)
        branch = self._branches.begin_prepare(name, message, origin.clock(), origin.is_orbit_rs)
        if not isinstance(branch, Branch):
            return branch
        if identity.log_id:  # a manual transaction may outlive its sender
            branch.is_disconnected = origin.is_disconnected
        if self._watcher is None or not self._watcher.running:
            self._start_watching()
        try:
            pending = participant.prepare(identity, operations, message.timeout)
            try:
                vote: object = await pending
            except TypeError:
                check_awaitable("prepare()", pending)
                raise
        except BaseException as error:
            voted_no = isinstance(error, TransactionRefused)
            decision = self._branches.end_prepare(branch, has_vote=False, voted_no=voted_no)
            self._gaps.on_method_end(name)
            if decision is not None and not isinstance(error, GeneratorExit):
                await self._execute_shielded(branch, decision)
            if isinstance(error, TransactionRefused) and self.databases is None:
                raise OwnRefusal.of(error) from error
            raise
        voted_no = False
        if isinstance(vote, TransactionVote) and vote.kind is _NO:
            voted_no = True
            if self.databases is None and not vote.retryable:  # a database marks its own votes
                vote = as_refusal(vote)
        decision = self._branches.end_prepare(branch, has_vote=True, voted_no=voted_no)
        if self._gaps.held:
            self._gaps.on_method_end(name)
        if decision is None:
            return vote
        await self._execute_shielded(branch, decision)
        return TransactionVote.no("the transaction has been aborted") if isinstance(decision, Abort) else vote

    async def _wait_for_recovery(self, identity: TransactionId, name: Name) -> None:
        """Delay a Prepare until no decision of recovery could end it by mistake."""
        held = await self._gaps.take_held(name)
        if held is not None and held.decision is not None:
            await self._execute(held, held.decision)
        while (ended := self._gaps.running.get(name) or self._executing.get((identity, name))) is not None:
            await ended.wait()

    async def decide(
        self,
        participant: TransactionParticipant,
        name: Name,
        decision: Decision,
        is_orbit_rs: bool = False,
        is_recovery: bool = False,
    ) -> None:
        """Commit or abort a participant, after any such call by recovery. Its exceptions propagate."""
        identity = decision.transaction_id
        while self._executing and not is_recovery and (ended := self._executing.get((identity, name))) is not None:
            await ended.wait()
        branch = None
        if type(participant) is not DurableParticipant:
            if is_orbit_rs:
                self._receive_from_orbit_rs(name, decision)
            if not isinstance(decision, Commit) and not is_recovery and (is_orbit_rs or not is_manual(identity)):
                self._check_resent_abort(name, decision)
            branch = self._branches.begin_decision(name, decision, is_orbit_rs)
        overtakes_prepare = branch is not None and branch.preparing > 0
        holder = self._branches.undecided_vote(name) if overtakes_prepare else None
        is_final = False
        try:
            if isinstance(decision, Commit):
                pending = participant.commit(identity)
            else:
                pending = participant.abort(identity, decision.reason)
            try:
                await pending
            except TypeError:
                check_awaitable("a participant's commit() and abort()", pending)
                raise
            is_final = not overtakes_prepare
            if branch is not None and overtakes_prepare:
                branch.was_queued = not branch.was_executed and holder is not None and holder.decision is None
                branch.was_executed = True
        except TransactionRefused:
            self._branches.refused(name, decision)
            raise
        finally:
            if branch is not None:
                self._branches.end_decision(branch, anyio.current_time, is_final)
            if self._gaps.held:
                self._gaps.on_method_end(name)
        if overtakes_prepare and branch and branch.decision and self._branches.is_waiting(branch):
            await self._execute_shielded(branch, branch.decision)  # prepare has ended meanwhile

    def _receive_from_orbit_rs(self, name: Name, decision: Decision) -> None:
        """Raise :class:`TransactionRefused` for a decision that contradicts an earlier one.

        Orbit-RS sends Abort for every transaction whose time is up, also during and after its Commit.
        """
        identity = decision.transaction_id
        self._orbit_rs[identity.coordinator] = None
        is_committed = self._branches.outcome(name, identity)
        if is_committed is not None and is_committed != isinstance(decision, Commit):
            earlier = "Commit" if is_committed else "Abort"
            raise TransactionRefused(f"{reference_of(*name)} has already received the {earlier} of {identity}")
        if self._is_scanning:  # an earlier process may have prepared it
            self._branches.adopt(name, identity)
            self._start_watching()

    def _check_resent_abort(self, name: Name, decision: Abort) -> None:
        """Fail a coordinator's repeated Abort while it could undo another transaction."""
        identity = decision.transaction_id
        if self._is_scanning or self._branches.outcome(name, identity) is None:
            return
        obstacles = self._branches.obstacles(name, decision)
        branch = self._branches.find(name, identity)
        if branch is not None and branch.voted_at < branch.decided_at and not branch.was_executed:
            # The abort of a vote has failed, so a prepare that is running may be waiting for its locks.
            obstacles = [other for other in obstacles if other.has_voted]
        if obstacles:
            raise InvocationFailed(f"{reference_of(*name)} cannot abort {identity} again during another transaction")

    def will_retry(self, name: Name, identity: TransactionId) -> bool:
        """Return whether recovery repeats a decision that has failed."""
        return self._branches.find(name, identity) is not None

    def is_retryable(self, name: Name, decision: Decision, error: BaseException) -> bool:
        """Return whether a decision that has failed with ``error`` is worth sending again.

        An ``abort`` with nothing to undo may fail on every attempt, as SQLite's ROLLBACK does.
        """
        if isinstance(error, TransactionRefused):
            return False
        if isinstance(decision, Commit) or self._is_scanning:
            return True
        branch = self._branches.find(name, decision.transaction_id)
        return branch is not None and branch.has_voted

    # --- the operator ----------------------------------------------------------------------------

    def in_doubt(self) -> list[TransactionId]:
        """Return the transactions that may be prepared."""
        return list(dict.fromkeys(branch.id for branch in self._branches.in_doubt()))

    async def resolve(self, identity: TransactionId, *, commit: bool, reason: str) -> None:
        """Force an outcome, unless the coordinator knows it or has yet to decide."""
        identity = self._branches_of(identity)[0].id  # the caller's copy may lack the log ID
        state = await self._query(identity)
        branches = self._branches_of(identity)
        known = next((branch.decision for branch in branches if branch.decision is not None), None)
        if known is None and state is not None:
            known = decision_of(identity, state)
        if known is None and _is_undecided(state):
            raise TransactionRefused(f"the outcome of {identity} was not forced: its coordinator reports {state}")
        forced = Commit(identity) if commit else Abort(identity, reason)
        for branch in branches:
            await self.decide(self._participant(branch), branch.name, known or forced)
        if known is not None and (state is not None or type(known) is not type(forced)):
            decided = type(known).__name__
            raise TransactionRefused(f"the outcome of {identity} was not forced: the decision is {decided}")
        _log.warning(
            "in-doubt transaction %s was forced to %s on %s without its coordinator (heuristic decision): %s",
            identity,
            "COMMITTED" if commit else "ABORTED",
            self._service.node_id,
            reason,
        )

    def _branches_of(self, identity: TransactionId) -> list[Branch]:
        branches = [branch for branch in self._branches.in_doubt() if branch.id == identity]
        if not branches:
            raise TransactionRefused(f"{identity} is not in doubt on {self._service.node_id}")
        return branches

    # --- scans -----------------------------------------------------------------------------------

    @asynccontextmanager
    async def scanning(self, prepared: ListPrepared) -> AsyncIterator[None]:
        """Scan the program's database on entry, and then periodically during the block."""
        if not callable(prepared):
            raise invalid_argument("prepared", prepared, "a function that returns names of transactions")
        if self._sender is None and self._service.coordinator is None:
            raise ConfigurationError("recovering() must query coordinators: give the TransactionService a sender")
        if self._is_scanning:
            raise ConfigurationError("recovering() is already running: list all prepared transactions in one function")
        self._is_scanning = True
        try:
            async with TaskOwner("a transaction service") as tasks:
                self.add_owner(tasks)
                await self._scan(prepared)
                tasks.start_soon(self._keep_scanning, prepared)
                yield
        finally:
            self._is_scanning = False

    def start_scanning(self, tasks: TaskOwner) -> None:
        """Scan the node's ``databases`` from now on, in a task of ``tasks``."""
        if self.databases is not None and not self._is_scanning:
            self._is_scanning = True
            self.add_owner(tasks)
            start_shared(tasks, self._scan_forever, self.databases.prepared)

    async def _scan_forever(self, prepared: ListPrepared) -> None:
        await self._scan(prepared)
        await self._keep_scanning(prepared)

    async def _keep_scanning(self, prepared: ListPrepared) -> None:
        while True:
            await anyio.sleep(_SCAN_INTERVAL)
            await self._scan(prepared)

    async def _scan(self, prepared: ListPrepared) -> None:
        self._branches.begin_scan()
        try:
            with anyio.fail_after(_CALL_TIMEOUT):
                names = prepared()
                found = list(self._ours(await names if isawaitable(names) else names))
        except BaseException as error:  # noqa: BLE001 - user code
            self._branches.cancel_scan()
            reraise_for_caller(error)
            level = self._logged.level("scan", anyio.current_time(), logging.ERROR)
            node = self._service.node_id
            _log.log(level, "failed to list the prepared transactions of %s; retrying", node, exc_info=True)
        else:
            self._branches.end_scan(found, anyio.current_time())
            self._start_watching()

    def _ours(self, names: Iterable[str]) -> Iterator[tuple[TransactionId, Name]]:
        """Yield the branches of this service's participants. Other programs may use the same database."""
        for name in names:
            if not isinstance(name, str):
                raise invalid_argument("a prepared transaction", name, "a str from TransactionId.to_name()")
            if not name.startswith(NAME_PREFIX):
                continue
            try:
                identity, actor = TransactionId.from_name(name)
            except DecodeError as error:
                level = self._logged.level("name", anyio.current_time())
                _log.log(level, "cannot recover a prepared transaction: %s; finish it in the database", error)
                continue
            if self.hosted.find(actor) is not None:
                yield identity, name_of(actor)

    # --- the background task ---------------------------------------------------------------------

    def add_owner(self, tasks: TaskOwner) -> None:
        """Allow the background task to run in ``tasks``."""
        self._owners = [*(owner for owner in self._owners if owner.running), tasks]
        self._start_watching()

    def _start_watching(self) -> None:
        if not self._branches.unfinished or (self._watcher is not None and self._watcher.running):
            return
        owners = self._owners
        if not owners and (messenger := messenger_of(self._sender)):
            owners = [messenger.tasks]
        for owner in owners:
            if owner.running:
                with suppress(ConfigurationError, RuntimeError):  # it belongs to another event loop
                    start_shared(owner, self._watch, owner)
                    self._watcher = owner
                    return

    async def _watch(self, tasks: TaskOwner) -> None:
        try:
            while self._branches.unfinished:
                await anyio.sleep(_TICK)
                self._start_rounds(tasks)
                self._warn_of_dropped()
        finally:
            if self._watcher is tasks:
                self._watcher = None
            if not tasks.running:
                self._start_watching()

    def _start_rounds(self, tasks: TaskOwner) -> None:
        due: dict[NodeId, dict[TransactionId, list[Branch]]] = {}
        for branch in self._branches.due(anyio.current_time()):
            due.setdefault(branch.id.coordinator, {}).setdefault(branch.id, []).append(branch)
        for node, transactions in due.items():
            if node not in self._rounds and len(self._rounds) < _MAX_ROUNDS:
                self._rounds.add(node)
                tasks.start_soon(self._round, node, deque(list(transactions.values())[:_PER_ROUND]))

    async def _round(self, node: NodeId, queue: deque[list[Branch]]) -> None:
        """Make one attempt at each due transaction of a coordinator."""

        async def work() -> None:
            while queue:
                await self._recover(queue.popleft())

        try:
            await drain(work, queue, _CONCURRENT)
        finally:
            self._rounds.discard(node)

    async def _recover(self, branches: list[Branch]) -> None:
        """Make one attempt at finishing the branches of one transaction."""
        identity = branches[0].id
        is_paused = anyio.current_time() < self._paused_until.get(identity.coordinator, -inf)
        undecided = []
        for branch in filter(self._branches.is_waiting, branches):
            self._branches.postpone(branch, anyio.current_time())
            if branch.decision is not None:
                await self._execute(branch, branch.decision)
            elif not is_paused and await self._has_finished(branch):
                self._branches.end(branch)
            else:
                undecided.append(branch)
        if is_paused or not undecided:
            return
        state = await self._query(identity)
        decision = None if state is None else decision_of(identity, state)
        # A decision that has arrived meanwhile takes precedence: a finished commit may be presumed aborted.
        for branch in filter(self._branches.is_waiting, undecided):
            if (outcome := branch.decision or decision) is not None:
                await self._execute(branch, outcome)
            elif not _is_undecided(state) and (state is not None or branch.is_overdue):
                self._warn_of_doubt(branch, state)

    async def _has_finished(self, branch: Branch) -> bool:
        """Return whether a participant has learned the outcome by itself."""
        try:
            with anyio.fail_after(_CALL_TIMEOUT):
                state = await self._participant(branch).get_transaction_state(branch.id)
            has_outcome = state is not None and state.kind in (StateKind.COMMITTED, StateKind.ABORTED)
        except BaseException as error:  # noqa: BLE001 - user code, and the method is optional
            reraise_for_caller(error)
            return False
        return has_outcome and self._branches.is_waiting(branch)

    async def _query(self, identity: TransactionId) -> TransactionState | None:
        """Return the coordinator's response, or None. Orbit-RS responds in a separate message, if at all."""
        reply = await self._send(QueryStatus(identity))
        return reply.state if isinstance(reply, StatusResponse) else None

    async def _send(self, message: QueryStatus | Acknowledge) -> TransactionMessage | None:
        """Send a message to its coordinator, and return the reply. A failure pauses the queries to that node."""
        identity = message.transaction_id
        node, sender = identity.coordinator, self._sender
        local = self._service.coordinator if node == self._service.node_id else None
        try:
            with anyio.fail_after(_CALL_TIMEOUT):  # a program's own sender may ignore the timeout
                if local is not None:
                    if isinstance(message, QueryStatus):
                        return StatusResponse(identity, await state_for_participant(local, sender, identity))
                    await local.receive(message, node)
                elif sender is not None:
                    return await ask_for_outcome(sender, node, message)
        except BaseException as error:  # noqa: BLE001 - a user's sender may raise anything
            reraise_for_caller(error)
            now = anyio.current_time()
            if isinstance(message, QueryStatus) or not is_decided_by_group(identity):  # the group still responds
                self._paused_until[node] = now + _PAUSE
            if isinstance(error, (OrbitError, OSError)):
                _log.debug("failed to send %s to %s: %r", type(message).__name__, node, error)
            else:
                level = self._logged.level("sender", now, logging.ERROR)
                _log.log(level, "transaction sender %r failed", self._sender, exc_info=True)
        return None

    async def _execute(self, branch: Branch, decision: Decision) -> None:
        """Execute a decision for which no request waits. A failure is logged."""
        key = branch.id, branch.name
        if branch.deciding or key in self._executing:
            return  # the branch becomes due again
        needs_gap = branch.may_be_finished and not self._is_scanning and not self._branches.is_concurrent(branch.name)
        if needs_gap and not await self._gaps.find(branch, decision):
            self._warn_of_held(branch, decision)
            return
        actor = reference_of(*branch.name)
        is_orbit_rs = is_manual(branch.id) and branch.id.coordinator in self._orbit_rs
        try:
            self._executing[key] = anyio.Event()
            try:
                with self._gaps.using(branch.name) if needs_gap else nullcontext(), anyio.fail_after(_CALL_TIMEOUT):
                    await self.decide(self._participant(branch), branch.name, decision, is_recovery=True)
            finally:
                self._executing.pop(key).set()
        except BaseException as error:  # noqa: BLE001 - a participant may raise anything
            reraise_for_caller(error)
            if self.databases is not None and isinstance(error, InvocationFailed):
                return  # an outage, which its database has logged
            level = self._logged.level("decision", anyio.current_time(), logging.ERROR)
            _log.log(level, "participant %s failed to process %s", actor, type(decision).__name__, exc_info=True)
            if is_orbit_rs and isinstance(error, TransactionRefused):
                await self._send(Acknowledge(branch.id, actor, False, str(error)))
        else:
            is_retained = isinstance(decision, Commit) and branch.id.log_id  # until it is acknowledged
            if is_retained or is_orbit_rs:
                await self._send(Acknowledge(branch.id, actor))

    async def _execute_shielded(self, branch: Branch, decision: Decision) -> None:
        with anyio.move_on_after(_SHIELDED_TIMEOUT, shield=True):
            await self._execute(branch, decision)

    def _participant(self, branch: Branch) -> TransactionParticipant:
        actor = reference_of(*branch.name)
        participant = self.hosted.find(actor)
        if participant is None:
            self._branches.end(branch)
            _log.log(
                self._logged.level(("removed", branch.name), anyio.current_time()),
                "the participant %s was removed from %s while %s may be prepared. No decision can reach it, so check "
                "the outcome on the other participants, and apply it in the database",
                actor,
                self._service.node_id,
                branch.id,
            )
            raise NoParticipant.of(actor, self._service.node_id)
        return participant

    def _warn_of_doubt(self, branch: Branch, state: TransactionState | None) -> None:
        if state is not None and state.kind is StateKind.ABORTING:
            cause = f"has sent Abort, but possibly only to other actors ({state})"
        elif state is not None:
            cause = f"reports {state}"
        elif self._sender is None:
            cause = "cannot be queried, because the TransactionService has no sender"
        else:
            cause = "does not respond"
        participant = reference_of(*branch.name)
        _log.log(
            self._logged.level(branch.id.coordinator, anyio.current_time()),
            "%s is in doubt at the participant %s: its coordinator %s. If no decision can arrive, check the outcome "
            "on the other participants, and pass it to TransactionService.resolve() or apply it in the database. "
            "TransactionService.in_doubt_transactions lists all such transactions. An EmbeddedNode has resolve_lost()",
            f"{branch.id} ({branch.id.to_name(participant)})" if branch.was_scanned else branch.id,
            participant,
            cause,
        )

    def _warn_of_held(self, branch: Branch, decision: Decision) -> None:
        now = anyio.current_time()
        if now - branch.held_since >= _LONG_HOLD and self._logged.count(("held", branch.name), now):
            _log.warning(
                "the %s of %s has waited %.0f s for another transaction of the participant %s, which it might end by "
                "mistake. If that participant tells its transactions apart, use TransactionService.recovering()",
                type(decision).__name__,
                branch.id,
                now - branch.held_since,
                reference_of(*branch.name),
            )

    def _warn_of_dropped(self) -> None:
        if self._branches.dropped and self._logged.count("dropped", anyio.current_time()):
            _log.warning(
                "%s has over %d votes without a decision, and no longer queries for the oldest %d. "
                "TransactionService.recovering() finds them again",
                self._service.node_id,
                MAX_BRANCHES,
                self._branches.dropped,
            )
            self._branches.dropped = 0


def _is_undecided(state: TransactionState | None) -> bool:
    return state is not None and state.kind in (StateKind.PREPARING, StateKind.PREPARED)
