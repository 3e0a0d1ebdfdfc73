"""Runs the turns of an ``Actor``.

Each turn starts from the actor's current record, works on its own copy of the state, and saves its changes before it
responds.

The logic is in :mod:`decisions` and :mod:`locks`, which do no I/O. This module reads the clock, calls the actor and
waits for the store.

To fire a reminder, release a transaction's lock or apply a repair, a node invokes an internal method of the actor:
``_orbit_remind``, ``_orbit_release`` or ``_orbit_repair``. When a node invokes one of these methods, your ``authorize``
hook is not called. When a client invokes one, the hook is called. A client's invocation of ``_orbit_repair`` is always
rejected.
"""

from __future__ import annotations

import logging
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from orbit_net._actors.actor_stats import emit_reminder
from orbit_net._actors.classes.actor import attach
from orbit_net._actors.classes.argument_versions import version_conflict
from orbit_net._actors.classes.encoding.conversion import Mismatch
from orbit_net._actors.classes.header import NO_HEADER, Header, read_header
from orbit_net._actors.classes.records import schedule
from orbit_net._actors.classes.records.document import Snapshot
from orbit_net._actors.classes.results import result_text
from orbit_net._base.aio.backend import current_backend
from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._base.observe.topics import observed
from orbit_net._base.strict_json import read_json, write_json
from orbit_net._orbit_node.durable.turns import decisions, repair_turns
from orbit_net._orbit_node.durable.turns.decisions import Action
from orbit_net._orbit_node.durable.turns.locks import GRACE, Locks, lock_seconds, retry_delay
from orbit_net._orbit_node.durable.turns.storage import Storage
from orbit_net._orbit_node.durable.turns.timers import ActorTimers
from orbit_net._orbit_node.durable.turns.transaction import NOT_COMMITTED, UNKNOWN, Transaction
from orbit_net._orbit_node.durable.turns.turn_context import TurnContext
from orbit_net._orbit_node.hosting.activation import Phase, report_expired
from orbit_net._orbit_node.hosting.mailbox import OVERLOADED, Turn
from orbit_net._orbit_node.hosting.runner import INTERRUPTED
from orbit_net._transports.common.model.key import FORMATTED
from orbit_net._transports.common.model.message import RELEASE, REMIND, REPAIR, DurableInvocation
from orbit_net._transports.streams.chain import calling
from orbit_net._transports.streams.failure import failure_of, is_declared, refusal
from orbit_net._transports.streams.inbound_request import Received
from orbit_net._transports.streams.reply_to import ABORTED, CONFLICT, LOST
from orbit_net.errors import InvocationFailed
from orbit_net.model import Failure, InvocationFailure, InvocationValue

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
    from uuid import UUID

    from orbit_net._actors.classes.definition import ActorDefinition, MethodDefinition
    from orbit_net._actors.classes.records.document import Document
    from orbit_net._actors.classes.records.reminders import Reminder
    from orbit_net._base.validation import Timeout
    from orbit_net._orbit_node.durable.turns.decisions import Ending
    from orbit_net._orbit_node.durable.turns.host import Host
    from orbit_net._orbit_node.hosting.activation import Activation
    from orbit_net._transports.streams.chain import WaitingTurn
    from orbit_net.model import InvocationResult, Key

_log: Final = logging.getLogger("orbit_net.messaging")

_NULL: Final = InvocationValue("null")
_POSTPONE_ATTEMPTS: Final = 8
_OF_NODES: Final = frozenset({RELEASE, REPAIR})


class Arrival(NamedTuple):
    """The ``note`` of a queued turn. ``loads`` is ``Storage.loads`` at its arrival."""

    header: Header
    loads: int


class DurableRunner:
    """The :class:`Runner` of an ``Actor``. Memory never runs ahead of the store: a failed save ends the activation."""

    __slots__ = (
        "_activation",
        "_actor",
        "_fired",
        "_hook",
        "_joining",
        "_loading",
        "_locks",
        "_now",
        "_stop_expiry",
        "_storage",
        "definition",
        "host",
        "reference",
        "timers",
    )

    def __init__(self, host: Host, definition: ActorDefinition, activation: Activation) -> None:
        self.host = host
        self.definition = definition
        self.reference = activation.reference
        self.timers = ActorTimers(host, activation.reference, activation.add)
        self._activation = activation
        self._now = current_backend().clock
        self._storage = Storage(host, definition, activation.reference, activation.claim)
        self._locks = Locks()
        self._actor: Any = None
        self._hook: TurnContext | None = None
        self._fired: tuple[str, Reminder] | None = None
        """The reminder of the last turn, with its name."""
        self._stop_expiry: Callable[[], None] | None = None
        """Cancels the expiry of the lock. It is None while a turn runs under the lock."""
        self._joining = False
        """Whether a turn of a transaction may be queued, in which case :meth:`_end_waits` is scheduled."""
        self._loading = False
        """Whether :meth:`load` has started, after which a repair has to wait for the next activation."""

    def clock(self) -> float:
        """Return the seconds since the epoch."""
        return self.host.clock()

    def proxy(
        self, actor_class: type, key: Key | str | int | UUID | None, timeout: Timeout, idempotency_key: str | None
    ) -> Any:
        """Return a proxy of another actor."""
        return self.host.node.new_proxy(actor_class, key, timeout=timeout, idempotency_key=idempotency_key)

    # --- lifecycle -------------------------------------------------------------------------------

    def check(self, turn: Turn) -> None:
        """Raise :class:`InvocationFailed` unless the turn's arguments fit its method."""
        if turn.invocation.method not in (REMIND, REPAIR):
            self._arguments(turn, self._context((), self._storage.snapshot.document, turn.note.header))

    async def load(self) -> Failure | InvocationFailure | None:
        """Read the record. If repairs are queued, apply them instead, and end the activation."""
        is_admitted = self.host.is_admitted(self.reference.addressable_type)
        if not is_admitted and (failure := await self.host.admit(self.reference)) is not None:
            return failure
        self._loading = True
        if any(turn.invocation.method == REPAIR for turn in self._activation.mailbox.turns):
            return await repair_turns.run(self.host, self.definition, self._activation)
        return await self._storage.refresh() if self.definition.stateful else None

    def create(self) -> Any:
        """Create the instance."""
        self._actor = self._activation.actor_type.make(self.reference)
        attach(self._actor, self)
        return self._actor

    def _context(self, asked: Iterable[WaitingTurn], document: Document, header: Header = NO_HEADER) -> TurnContext:
        return TurnContext(self, asked, self._activation.claim, document, header)

    def start_hook(self, asked: Iterable[WaitingTurn]) -> TurnContext:
        """Return the context of a hook, which works on the state like a turn."""
        self._hook = self._context(asked, self._storage.snapshot.document)
        return self._hook

    async def finish_hook(self, name: str) -> Failure | InvocationFailure | None:
        """Save the changes of the hook that has just returned."""
        storage, context, self._hook = self._storage, self._hook, None
        assert context is not None
        if context.aborted:
            return refusal(f"the changes of {name} were not saved: {context.aborted}")
        try:
            document = context.finish(self._actor)
        except Mismatch as error:
            return refusal(f"{name} left invalid {error}")
        except Exception as error:  # noqa: BLE001 - from the code of the state's classes
            _log.error("actor method %s.%s failed", self.reference, name, exc_info=True)
            return failure_of(f"saving the changes of {name}", error)
        if decisions.has_changed(storage.snapshot.document, document):
            if storage.broken or self._activation.is_lost():
                return refusal(f"the changes of {name} were not saved, because the activation has failed")
            if (failure := await storage.save(document)) is not None:
                return Failure(failure.description) if self._storage.broken else failure  # no method has run yet
        _run_all(context.effects)
        return None

    @property
    def is_all_stored(self) -> bool:
        """Whether the actor has nothing but its record: no timer, and no attribute of its own."""
        if self._actor is None or not self.definition.stateful or len(self.timers):
            return False
        return object.__getstate__(self._actor) == {"_orbit_owner": self}  # unlike vars(), it has the slots too

    def deactivate(self) -> None:
        """End the activation after the running turn."""
        self._activation.defer_queued()

    def close(self) -> None:
        """Stop the timers and release the lock."""
        self.timers.close()
        self._unlock(UNKNOWN)
        late = self._activation.late
        late[:] = [turn for turn in late if not turn.background]
        self._actor = self._hook = None

    # --- the mailbox -----------------------------------------------------------------------------

    @property
    def is_locked(self) -> bool:
        """Whether a transaction holds the actor."""
        return self._locks.lock is not None

    def admit(self, turn: Turn) -> Turn | None:
        """Return a turn with its header. The outcome of a transaction is handled immediately."""
        invocation, reply_to, _, background, _ = turn
        header = NO_HEADER
        if isinstance(invocation, DurableInvocation) and invocation.method != REMIND:
            try:
                header = read_header(invocation.header)
            except ValueError as error:
                reply_to.answer(refusal(f"invalid header of the invocation: {error}"))
                return None
        turn = Turn(invocation, reply_to, Arrival(header, self._storage.loads), background, self._now())
        if not (header.transaction or invocation.method in _OF_NODES):
            return turn
        if invocation.method == REPAIR:
            return repair_turns.admit(turn, self._activation, is_late=self._loading)
        # A participant's response has its whole record, and it believes the outcome that it is sent.
        if isinstance(reply_to, Received) and reply_to.client is not None:
            reply_to.answer(Failure("only a node of the cluster may run a transaction, and the caller is not one"))
            return None
        if invocation.method == RELEASE:
            outcome = self._locks.outcome_in(invocation.arguments)
            if outcome is not None and self._stop_expiry is not None:
                self._unlock(outcome)
            reply_to.answer(_NULL)
            return None
        if not self._joining:
            self._joining = True
            self.host.call_later(GRACE, self._end_waits)
        activation = self._activation
        is_reentrant = invocation.method in activation.actor_type.reentrant
        if self._locks.is_held_by(header) and activation.phase is Phase.CLOSING and not is_reentrant:
            activation.mailbox.turns.append(turn)  # let the transaction finish
            activation.wake()
            return None
        return turn

    def _end_waits(self) -> None:
        """Fail the queued turns of transactions that may not wait any longer."""
        now, self._joining = self._now(), False
        for turns in (self._activation.mailbox.turns, self._activation.late):
            kept, failed = [], []
            for turn in turns:
                header = turn.note.header
                if header.transaction and self._locks.must_give_up(header, now - turn.arrived):
                    failed.append(turn)
                else:
                    kept.append(turn)
                    self._joining = self._joining or bool(header.transaction)
            turns.clear()
            turns.extend(kept)
            for turn in failed:
                turn.reply_to.answer(refusal(f"{self.reference} is busy with another call", CONFLICT))
        if self._joining:
            self.host.call_later(GRACE, self._end_waits)

    def take(self, now: float) -> Turn | None:
        """Remove the next turn from the mailbox: first those of transactions, and under a lock only those."""
        if self._storage.broken:
            self._activation.defer_queued()
        elif self._activation.is_moving and not self.is_locked:
            self._activation.is_moving = False
            if self._activation.can_move:
                self._activation.defer_queued()
        mailbox, locks = self._activation.mailbox, self._locks
        while self._joining and (index := locks.choose(turn.note.header for turn in mailbox.turns)) is not None:
            turn = mailbox.turns[index]
            del mailbox.turns[index]
            if mailbox.is_due(turn, now):
                return turn
        if locks.lock is not None:
            return None
        locks.take_in_order()
        return mailbox.take(now)

    # --- one turn --------------------------------------------------------------------------------

    def prepare(self, turn: Turn) -> Awaitable[Failure | InvocationFailure | None] | None:
        """Return the read of the record, unless the cached one is current."""
        self._fired = None
        if hasattr(turn.invocation.reference.key, FORMATTED) and not turn.background:
            return self._storage.check_former_id(turn.invocation.reference)  # the turn then reads its own record
        return None if self._storage.is_current(turn.note.loads) or self.is_locked else self._storage.refresh()

    def method_of(self, turn: Turn) -> str:
        """Return the invoked method, or that of the due reminder."""
        method = turn.invocation.method
        if method == REMIND and (due := schedule.due_reminder(self._storage.snapshot.document, self.host.now())):
            return due[1].method
        return method

    async def run(self, turn: Turn) -> InvocationResult | Failure | None:
        """Run a turn and return its response, or None if its transaction is attempted again."""
        started, header = self._now(), turn.note.header
        context = TurnContext(self, (turn,), self._activation.claim, self._storage.snapshot.document, header)
        calling.set(context)
        result = None
        try:
            result = await self._outcome(turn, context)
        finally:
            self._end_turn(context)
            if self._locks.lock is not None and not isinstance(result, InvocationValue):
                self._unlock(UNKNOWN)
            elif context.transaction is not None:
                self._locks.end_turn()
        if context.transaction is None or header.transaction or getattr(result, "platform", "") != CONFLICT:
            return result
        return None if self._try_again(turn, context.transaction, self._now() - started) else result

    def _end_turn(self, context: TurnContext) -> None:
        context.end()
        if context.transaction is not None:
            self.host.release_participants(context.transaction)

    async def _outcome(self, turn: Turn, context: TurnContext) -> InvocationResult | Failure:
        storage, lock, (header, loads) = self._storage, self._locks.lock, turn.note
        if lock is not None:
            self._keep_lock()
        elif not storage.is_current(loads):  # its lock has ended since prepare()
            if (unavailable := await storage.refresh()) is not None:
                return unavailable
            if self._activation.is_lost():
                return INTERRUPTED
        context.document = before = storage.snapshot.document if lock is None else lock.document
        if turn.invocation.method == REMIND:
            return await self._remind(context)
        try:
            method, positional, named = self._arguments(turn, context)
        except InvocationFailed as error:
            return refusal(error.reason)
        if not self.definition.stateful:
            header = Header(transaction=header.transaction)  # it has no record for receipts
        evicted = None
        if header.key and before.receipts.may_have_evicted(header.key, self.host.now()):
            found = await storage.find_evicted(header.key)
            if isinstance(found, (Failure, InvocationFailure)):
                return found
            evicted = found
            if self._activation.is_lost():
                return INTERRUPTED
        context.scheduled = method.name if turn.background else ""
        if header.transaction or method.transactional:
            self.begin(context)
        now = self.host.now()
        ending = decisions.replay(before, header, context.fingerprint, now, evicted)
        if ending is None:
            result, after = await self._call(context, method, positional, named)
            # From here on the turn cannot be cancelled, since that would leave the outcome of its save unknown.
            if (interrupted := self._activation.end_cancellable()) is not None:
                return interrupted
            if isinstance(result, InvocationValue):
                ending = decisions.after_success(before, after, header, context.fingerprint, result, now)
            else:
                ending = decisions.after_failure(before, header, result, now, trusted=storage.trusted)
        return await self._execute(ending, context, before)

    async def _execute(self, ending: Ending, context: TurnContext, before: Document) -> InvocationResult:
        """End a turn that has started from the document ``before``, and return its response."""
        storage = self._storage
        action, result, document = ending
        if document is not None and context.fingerprint is not None:
            evicted = document.receipts.evicted_since(before.receipts, self.host.now())
            if evicted and (failure := await storage.keep_evicted(evicted)) is not None:
                return failure
        if action is decisions.COMMIT:
            return await self._commit(context, document) or result
        if action is Action.SETTLE:
            self._end_turn(context)
            return await storage.save(document) or result
        if action is Action.JOIN and isinstance(result, InvocationValue):
            return await self._join(context, document, result)
        return result

    def _arguments(self, turn: Turn, context: TurnContext) -> tuple[MethodDefinition, Sequence[Any], Mapping[str, Any]]:
        """Return a turn's method and its arguments. Raises :class:`InvocationFailed`."""
        invocation = turn.invocation
        given: tuple[Sequence[Any], Mapping[str, Any]]
        if turn.background:  # the method of a timer may be private
            given = read_json(invocation.arguments), {}
        else:
            actor_type = self._activation.actor_type
            given = actor_type.bind(invocation.method, invocation.arguments, wrapped=invocation.wrapped)
        method = self.definition.method(invocation.method)
        try:
            return method, *context.arguments(method, given[0], given[1], context.header.tags)
        except Mismatch as error:
            raise InvocationFailed(f"invalid argument {error}") from None
        except Exception as error:  # noqa: BLE001 - from the code of an argument's class
            _log.error("actor method %s.%s failed", self.reference, method.name, exc_info=True)
            raise InvocationFailed(failure_of("converting the arguments", error).description) from None

    async def _call(
        self,
        context: TurnContext,
        method: MethodDefinition,
        positional: Sequence[Any],
        named: Mapping[str, Any],
        *,
        may_save: bool = True,
    ) -> tuple[InvocationResult, Document]:
        """Run a method; return its result, and after a success the changed document."""
        result: InvocationResult
        document, returned, tags = context.document, False, context.header.tags
        # Not with the arguments' conversion: a repeated call, which an older node has run, gets its kept result.
        if tags and (conflict := version_conflict(self.definition.actor_class, method, tags)):
            return refusal(conflict), document
        try:
            value = await getattr(self._actor, method.name)(*positional, **named)
            returned = True
            result = InvocationValue(result_text(self.definition, method, value, context.header, context.unknown))
            document = context.finish(self._actor, may_save=may_save)
        except BaseException as error:  # noqa: BLE001 - an actor may raise anything
            reraise_fatal(error)
            failure = None if context.transaction is None else context.transaction.failure
            if not (is_declared(error) or (failure is not None and failure.platform == CONFLICT)):
                cause = error.raised if isinstance(error, Mismatch) else None
                _log.error("actor method %s.%s failed", self.reference, method.name, exc_info=cause or error)
            if returned and isinstance(error, Mismatch):
                result = refusal(f"nothing was saved, because {method.name} left an invalid {error}")
            else:
                result = failure_of("the invocation", error)
            if self._actor is not None and context.may_keep_state(self._actor):
                self.deactivate()  # the next turn could change the discarded state through that attribute
        context.end()
        if returned and context.aborted:
            result = refusal(context.aborted, ABORTED)
        if context.transaction is not None:
            result = context.transaction.verdict(result)
        context.failed = type(result) is not InvocationValue
        return result, document

    async def _commit(self, context: TurnContext, document: Document | None) -> InvocationFailure | None:
        """Save a successful turn and start its timers, or return why that failed."""
        if document is not None or context.transaction is not None:
            failure = await self._storage.save(document, context.transaction)
            if failure is not None:
                return failure
        _run_all(context.effects)
        return None

    async def run_reentrant(self, turn: Turn) -> InvocationResult | Failure:
        """Run a re-entrant method on a copy of the last saved state."""
        storage, header = self._storage, turn.note.header
        if not turn.background and (failure := await storage.check_former_id(turn.invocation.reference)) is not None:
            return failure
        # Under a lock, the transaction may have been committed and acknowledged already.
        is_cached = storage.trusted and self._locks.lock is None
        if header.transaction and storage.may_be_swept:
            is_cached = False  # an old version aborts every attempt, and without a lock this actor never learns of it
        snapshot = storage.snapshot if is_cached else await storage.load()
        if not isinstance(snapshot, Snapshot):
            self._activation.wake()
            return snapshot
        if self._now() >= turn.deadline:
            report_expired(turn)
            return OVERLOADED
        context = self._context((turn,), snapshot.document, header)
        try:
            method, positional, named = self._arguments(turn, context)
        except InvocationFailed as error:
            return refusal(error.reason)
        if header.transaction:
            context.transaction = Transaction(header._replace(key="", tags=""))
        calling.set(context)
        try:
            result, document = await self._call(context, method, positional, named, may_save=False)
            if isinstance(result, InvocationFailure):
                return result
            if decisions.has_changed(snapshot.document, document):
                name = method.name
                return refusal(f"nothing was saved: {name} is @reentrant, so it must not change state or reminders")
            _run_all(context.effects)
            if context.transaction is None:
                return result
            if self.definition.stateful:
                context.transaction.add(storage.entry(snapshot, None))
            return context.transaction.response(result.value)
        finally:
            self._end_turn(context)

    # --- transactions ----------------------------------------------------------------------------

    def begin(self, context: TurnContext) -> Transaction:
        """Make a turn join its caller's transaction, or start one."""
        name = context.header.transaction or self.host.new_id()
        context.transaction = self._locks.begin(context.header, name, self.host.now(), context.scheduled or "")
        return context.transaction

    async def _join(self, context: TurnContext, document: Document | None, result: InvocationValue) -> InvocationValue:
        """Keep a participant's changes under its lock, and hand its write to the caller."""
        transaction, storage = context.transaction, self._storage
        assert transaction is not None
        await storage.shrink(transaction)
        if not (self.is_locked or self.definition.stateful or context.effects):
            return transaction.response(result.value)  # nothing depends on the outcome
        token = "" if self.is_locked else self.host.new_id()
        lock = self._locks.join(transaction.header.transaction, token, storage.snapshot.document, document)
        lock.effects += context.effects
        transaction.add(
            storage.entry(storage.snapshot, lock.document if lock.written else None, lock.token, lock.progress)
        )
        self._stop_expiry = self.host.call_later(lock_seconds(transaction.header), partial(self._unlock, UNKNOWN))
        return transaction.response(result.value)

    def _keep_lock(self) -> None:
        """Stop the lock's expiry."""
        if self._stop_expiry is not None:
            self._stop_expiry()
            self._stop_expiry = None

    def _unlock(self, outcome: int) -> None:
        lock = self._locks.release()
        if lock is None:
            return
        self._keep_lock()
        if outcome == UNKNOWN:
            self._storage.distrust()
        elif outcome != NOT_COMMITTED:
            if lock.written:
                self._storage.adopt(lock.document, outcome)
            _run_all(lock.effects)
        self._activation.wake()

    def _try_again(self, turn: Turn, transaction: Transaction, took: float) -> bool:
        """Schedule another attempt for the root of a transaction that met a conflict; return whether time was left."""
        host, (invocation, reply_to, (header, _), background, _) = self.host, turn
        again = transaction.aged(header, took)
        if background:  # a timer schedules itself
            self._locks.keep_age(invocation.method, again)
            return False
        left = getattr(reply_to, "until", inf) - self._now()
        if left == inf:
            left = host.node.settings().timeout - (host.now() - again.started) / 1_000
        delay = retry_delay(header.attempt, took, left, host.random.uniform(0.5, 1))
        if delay is not None:
            host.call_later(delay, partial(host.redeliver, DurableInvocation.of(invocation, again.text()), reply_to))
        return delay is not None

    # --- reminders -------------------------------------------------------------------------------

    async def _remind(self, context: TurnContext) -> InvocationResult:
        """Fire the earliest reminder if it is due, and return whether another one is."""
        storage, now = self._storage, self.host.now()
        before = schedule.with_corrected_reminders(context.document, now)
        due = schedule.due_reminder(before, now)
        if due is None:
            return (None if before is context.document else await storage.save(before)) or InvocationValue("false")
        name, reminder = self._fired = due
        context.reminder = due
        # Its removal is saved with the changes of its method.
        context.document = before.with_reminder(name, reminder.fired(now))
        failure = await self._fire(context, reminder)
        seconds = max(self.host.now() - now, 0) / 1_000
        if observed.actors is not None:
            late = max(now - reminder.due, 0) / 1_000
            emit_reminder(self.reference, name, reminder.method, late, seconds, failed=failure is not None)
        if failure is not None:
            if storage.broken or self._activation.end_cancellable() is not None or failure.platform == LOST:
                return failure
            self._end_turn(context)
            if failure.platform != CONFLICT:
                text, extra = "reminder %r of %s failed, retrying in %g s: %s", {"actor": str(self.reference)}
                _log.warning(text, name, self.reference, reminder.backoff(), failure.description, extra=extra)
            elif context.transaction is not None:
                self._locks.keep_age(reminder.method, context.transaction.aged(NO_HEADER, seconds))
            failure = await storage.save(schedule.after_failed_reminder(before, name, failure, self.host.now()))
        is_due = schedule.due_reminder(storage.snapshot.document, self.host.now()) is not None
        return failure or InvocationValue(write_json(is_due))

    def back_off(self, blocked: float) -> None:
        """Start postponing the last turn's reminder, so that the actor's next node does not fire it immediately."""
        if self._fired is not None:
            self.host.start_soon(self._postpone, *self._fired, blocked)

    async def _postpone(self, name: str, fired: Reminder, blocked: float) -> None:
        # This needs no lease. It keeps the state, the receipts and the fencing token of the version that guards it, so
        # a newer activation at worst fails one save as stale, which its caller retries.
        for _ in range(_POSTPONE_ATTEMPTS):
            storage = Storage(self.host, self.definition, self.reference, None)
            if await storage.refresh() is None:
                document = decisions.after_blocking(storage.snapshot.document, name, fired, blocked, self.host.now())
                if document is None or await storage.save(document) is None:
                    return

    async def _fire(self, context: TurnContext, reminder: Reminder) -> InvocationFailure | None:
        try:
            method = self.definition.method(reminder.method)
            method.parameters.check(reminder.arguments, {})
            given = read_json(write_json(reminder.arguments))  # a copy, which the method may change
            positional, named = context.arguments(method, given, {}, write_json(reminder.tags))
        except (ValueError, TypeError) as error:
            return refusal(f"it does not fit the class: {error}")
        except Exception as error:  # noqa: BLE001 - from the code of an argument's class
            return failure_of("converting the arguments", error)
        context.scheduled = method.name
        if method.transactional:
            self.begin(context)
        # max_turn cancels only the method, and the turn goes on to postpone the reminder.
        called = await self._activation.confine(partial(self._call, context, method, positional, named))
        if isinstance(called, InvocationFailure):
            return called
        result, document = called
        return result if isinstance(result, InvocationFailure) else await self._commit(context, document)


def _run_all(effects: Iterable[Callable[[], None]]) -> None:
    for effect in effects:
        effect()
