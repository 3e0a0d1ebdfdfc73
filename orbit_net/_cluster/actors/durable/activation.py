"""The activation of an ``Actor``: each turn reads a current record, runs on its own copy, and saves before it responds.

Deadlocks between transactions are prevented by wait-die: a transaction may wait for a younger one, and gives up soon
if it waits for an older one. Its root then ends its turn and starts again, keeping its age, so it wins in the end.
"""

from __future__ import annotations

import logging
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple, cast

import anyio

from orbit_net._base.aio.backend import current_backend
from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._base.observe.topics import observed
from orbit_net._base.strict_json import read_json, write_json
from orbit_net._cluster.actors.activation import INTERRUPTED, Phase, platform_of
from orbit_net._cluster.actors.chain import calling
from orbit_net._cluster.actors.durable.document import Snapshot
from orbit_net._cluster.actors.durable.header import (
    NO_HEADER,
    RELEASE,
    REMIND,
    Header,
    earlier_outcome,
    read_header,
    with_failure,
    with_success,
)
from orbit_net._cluster.actors.durable.storage import Storage
from orbit_net._cluster.actors.durable.timers import ActorTimers, Tick
from orbit_net._cluster.actors.durable.transaction import NOT_COMMITTED, UNKNOWN, Lock, Transaction
from orbit_net._cluster.actors.durable.turn_context import TurnContext
from orbit_net._cluster.actors.durable.values import Mismatch, within
from orbit_net._cluster.actors.failure import failure_of, refusal
from orbit_net._cluster.actors.inbound_request import Received, dropped
from orbit_net._cluster.actors.interleaving import InterleavingActivation
from orbit_net._cluster.actors.mailbox import Turn
from orbit_net._cluster.actors.reply_to import CONFLICT, LOST, SETTLED
from orbit_net._cluster.model.message import DurableInvocation
from orbit_net.errors import InvocationFailed
from orbit_net.model import Failure, InvocationFailure, InvocationValue

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence

    from orbit_net._cluster.actors.activation import Activation
    from orbit_net._cluster.actors.chain import WaitingTurn
    from orbit_net._cluster.actors.durable.actor_class import ActorClass
    from orbit_net._cluster.actors.durable.document import Document
    from orbit_net._cluster.actors.settings import ActorSettings
    from orbit_net.directory import ActorClaim
    from orbit_net.model import AddressableReference, InvocationResult

_log: Final = logging.getLogger("orbit_net.messaging")

_LOCK: Final = 2.0
"""Seconds after which a lock expires, plus twice the duration of the transaction's longest earlier attempt."""
_MAX_LOCK: Final = 60.0
_GRACE: Final = 0.01
"""Seconds that a transaction waits for an older one."""
_MAX_WAIT: Final = 1.0
"""Seconds that a transaction waits for anything else, since a cycle may also pass through an ordinary turn."""
_OVERTAKE: Final = 8
"""Turns of transactions that may overtake the head of the mailbox in a row. They go first because they hold locks."""
_MAX_BACKOFF: Final = 0.25
"""Maximum seconds before a transaction is attempted again."""
_MAX_REMINDER_BACKOFF: Final = 300
"""Maximum seconds before a failed reminder is attempted again."""

_NULL: Final = InvocationValue("null")


class Arrival(NamedTuple):
    """Metadata of a queued turn, kept in its ``arguments``. ``loads`` is ``Storage.loads`` at that time."""

    header: Header
    loads: int
    at: float


def _rank(header: Header) -> tuple[int, str]:
    """Return the order of transactions, the oldest first."""
    return header.started, header.transaction


class DurableActivation(InterleavingActivation):
    """Runs the turns of an ``Actor``. Its memory never runs ahead of the store: a failed save ends the activation."""

    __slots__ = (
        "_aborted",
        "_hook",
        "_joining",
        "_lock",
        "_now",
        "_overtaken",
        "_owner",
        "_stop_expiry",
        "_storage",
        "_used",
        "cached",
        "host",
        "schema",
        "timers",
    )

    def __init__(
        self,
        reference: AddressableReference,
        actor_type: ActorClass,
        settings: ActorSettings,
        claim: ActorClaim | None,
        running: dict[Activation, tuple[str, float]],
    ) -> None:
        super().__init__(reference, actor_type, settings, claim, running)
        self.host = actor_type.host
        self._now = current_backend().clock
        self.schema = actor_type.schema
        self.timers = ActorTimers(self)
        self.cached: tuple[str | None, Any, str] | None = None
        """The stored text of a state, its object, and the JSON of that object."""
        self._storage = Storage(self.host, self.schema, reference, claim)
        self._hook: TurnContext | None = None
        self._lock: Lock | None = None
        self._stop_expiry: Callable[[], None] | None = None
        self._owner: Header | None = None
        """The transaction that runs a turn here, or holds the lock."""
        self._aborted: dict[str, Header] = {}
        """By method, the age of the transactions of timers and reminders that will be attempted again."""
        self._joining = False
        """Whether a turn of a transaction may be queued, in which case :meth:`_end_waits` is scheduled."""
        self._overtaken = 0
        self._used = self._now()
        """The end of the last turn that was not a timer's."""

    # --- lifecycle -------------------------------------------------------------------------------

    async def run(self, release: Callable[[AddressableReference], Awaitable[None]]) -> None:
        """Run the activation, and stop its timers at the end."""
        try:
            await super().run(release)
        finally:
            self.timers.close()
            self._unlock(UNKNOWN)
            self.late[:] = [turn for turn in self.late if not isinstance(turn.reply_to, Tick)]
            self._actor = self._hook = self.cached = None

    def _make(self) -> Any:
        actor = super()._make()
        actor._orbit_activation = self  # noqa: SLF001 - reserved for this
        return actor

    def _hook_chain(self, asked: Iterable[WaitingTurn]) -> TurnContext:
        self._hook = TurnContext(self, asked, self._claim, self._storage.snapshot.document)
        return self._hook

    def _has_valid_turn(self) -> bool:
        turns = self._mailbox.turns
        while turns:
            try:
                self._type.bind(turns[0].invocation)
            except InvocationFailed as error:
                turns.popleft().reply_to.answer(refusal(error.reason))
            else:
                return True
        self.phase = Phase.CLOSING
        return False

    async def _activate(self) -> bool:
        if self._is_lost() or not self._has_valid_turn():
            return False
        if self.schema.stateful and (unavailable := await self._storage.refresh()) is not None:
            self.close()
            self._mailbox.empty(unavailable)
            return False
        if not await super()._activate():
            return False
        failure = await self._save_hook("on_activate")
        if failure is not None:
            self.close()
            self._mailbox.empty(Failure(failure.description) if self._storage.broken else failure)
        return True

    async def _deactivate(self) -> None:
        self.timers.close()
        await super()._deactivate()
        failure = await self._save_hook("on_deactivate")
        if failure is not None:
            _log.error("on_deactivate of actor %s failed: %s", self.reference, failure.description)

    async def _save_hook(self, name: str) -> InvocationFailure | None:
        """Save the changes of the hook that has just returned."""
        context, self._hook = cast("TurnContext", self._hook), None
        try:
            document = context.finish()
        except Mismatch as error:
            return refusal(f"{name} left invalid {error}")
        if document != self._storage.snapshot.document:
            if self._storage.broken or self._is_lost():
                return refusal(f"the changes of {name} were not saved, because the activation has failed")
            if (failure := await self._storage.save(document)) is not None:
                return failure
        _run_all(context.effects)
        return None

    def _is_lost(self) -> bool:
        # A turn checks several times, so use the faster clock while the lease is valid.
        claim = self._claim
        return claim is not None and self._now() >= claim.incarnation.until and super()._is_lost()

    # --- the mailbox -----------------------------------------------------------------------------

    def add(self, turn: Turn) -> None:
        """Queue a turn. The outcome of a transaction is handled immediately."""
        invocation, reply_to, _ = turn
        try:
            header = (
                read_header(invocation.header)
                if isinstance(invocation, DurableInvocation) and invocation.method != REMIND
                else NO_HEADER
            )
        except ValueError as error:
            reply_to.answer(refusal(f"invalid header of the invocation: {error}"))
            return
        is_release = invocation.method == RELEASE
        # A participant's response has its whole record, and it believes the outcome that it is sent.
        if (header.transaction or is_release) and isinstance(reply_to, Received) and reply_to.client is not None:
            reply_to.answer(Failure("only a node of the cluster may run a transaction, and the caller is not one"))
            return
        if is_release:
            self._release(invocation.arguments)
            reply_to.answer(_NULL)
            return
        turn = Turn(invocation, reply_to, Arrival(header, self._storage.loads, self._now()))
        if self._holds_lock(header) and self.phase is Phase.CLOSING and not self._is_reentrant(turn):
            self._mailbox.turns.append(turn)  # let the transaction finish
            self._work.set()
        else:
            super().add(turn)
        if header.transaction and not self._joining:
            self._joining = True
            self.host.call_later(_GRACE, self._end_waits)

    def _holds_lock(self, header: Header) -> bool:
        return self._lock is not None and self._lock.transaction == header.transaction

    def _end_waits(self) -> None:
        """Fail the queued turns of transactions that may not wait any longer."""
        now, owner, self._joining = self._now(), self._owner, False
        for turns in (self._mailbox.turns, self.late):
            kept, failed = [], []
            for turn in turns:
                header, _, arrived = turn.arguments
                limit = _GRACE if owner is not None and _rank(owner) < _rank(header) else _MAX_WAIT
                if header.transaction and now - arrived >= limit:
                    failed.append(turn)
                else:
                    kept.append(turn)
                    self._joining = self._joining or bool(header.transaction)
            turns.clear()
            turns.extend(kept)
            for turn in failed:
                turn.reply_to.answer(refusal(f"{self.reference} is busy with another call", CONFLICT))
        if self._joining:
            self.host.call_later(_GRACE, self._end_waits)

    def _next_turn(self) -> Turn | None:
        turns, locked = self._mailbox.turns, self._lock is not None
        while self._joining and (locked or self._overtaken < _OVERTAKE):
            headers = enumerate(turn.arguments.header for turn in turns)
            ranks = [(_rank(one), at) for at, one in headers if (self._holds_lock(one) if locked else one.transaction)]
            if not ranks:
                break
            index = min(ranks)[1]
            turn = turns[index]
            del turns[index]
            if turn.reply_to.wanted:
                self._overtaken += 1
                return turn
            dropped(turn.reply_to)
        if locked:
            return None
        self._overtaken = 0
        return self._mailbox.take(self._now())

    async def _run_turns(self) -> None:
        while not self._is_lost():
            if self._storage.broken:
                self.defer_queued()
            turn = self._next_turn()
            if turn is not None:
                await self._run_turn(turn)
                if self._cancel_result is not INTERRUPTED:
                    return  # the method finished despite its cancellation, which must not hit the next one
            elif self._lock is not None:
                await self._work.wait()
            elif self.phase is not Phase.ALIVE:
                return
            else:
                self.quiet_since = self._used
                await self._work.wait()
                self._used, self.quiet_since = self.quiet_since, None

    # --- one turn --------------------------------------------------------------------------------

    async def _run_turn(self, turn: Turn) -> None:
        started = self._now()
        self._running[self] = turn.invocation.method, started
        arrival: Arrival = turn.arguments
        context = TurnContext(self, (turn,), self._claim, self._storage.snapshot.document, arrival.header)
        calling.set(context)
        report = self._report(turn)
        result: InvocationResult | Failure | None = None
        try:
            result = await self._outcome(turn, context)
        finally:
            self._end_turn(context)
            self._running.pop(self, None)
            if self._lock is not None and not isinstance(result, InvocationValue):
                self._unlock(UNKNOWN)
            if self._lock is None:
                self._owner = None
            if not isinstance(turn.reply_to, Tick):
                self._used = self._now()
            if result is None or not self._try_again(turn, context, result, started):
                turn.reply_to.answer(self._cancel_result if result is None else result)
            if report is not None:
                report.end("value" if isinstance(result, InvocationValue) else "failure")

    def _end_turn(self, context: TurnContext) -> None:
        context.end()
        if context.transaction is not None:
            self.host.release_participants(context.transaction)

    async def _outcome(self, turn: Turn, context: TurnContext) -> InvocationResult | Failure:
        storage, (header, loads, _), method = self._storage, turn.arguments, turn.invocation.method
        lock = self._lock
        if lock is not None:
            self._keep_lock()
        elif not storage.is_current(loads) and (unavailable := await storage.refresh()) is not None:
            return unavailable
        context.document = before = storage.snapshot.document if lock is None else lock.document
        if self._is_lost():
            return INTERRUPTED
        if method == REMIND:
            return await self._remind(context)
        try:
            positional, named = self._arguments(turn)
        except InvocationFailed as error:
            return refusal(error.reason)
        if not self.schema.stateful:
            header = Header(transaction=header.transaction)  # it has no record for receipts
        fingerprint = ""
        if header.key and not header.derived:
            fingerprint = self.schema.method(method).fingerprint(method, positional, named)
        self._begin(context, method, scheduled=isinstance(turn.reply_to, Tick))
        result = earlier_outcome(before, header, fingerprint)
        document = None
        if result is None:
            result, after = await self._call(context, method, positional, named)
            if self._is_interrupted():
                return self._cancel_result
            if isinstance(result, InvocationValue):
                now = self.host.now()
                document = with_success(after, header, fingerprint, result.value, now, changed=after != before)
            elif not header.transaction:
                return await self._settle(context, header, result)
        if isinstance(result, InvocationFailure):
            return result
        if header.transaction:
            return self._join(context, document, result)
        return await self._save(context, document) or result

    def _arguments(self, turn: Turn) -> tuple[Sequence[Any], Mapping[str, Any]]:
        invocation = turn.invocation
        if isinstance(turn.reply_to, Tick):  # its method may be private
            return self.schema.method(invocation.method).decode(read_json(invocation.arguments), {})
        return self._type.bind(invocation)

    def _is_interrupted(self) -> bool:
        """Return whether the turn was cancelled or the lease has expired, although the method has returned."""
        # From here on the turn cannot be cancelled, since that would leave the outcome of its save unknown.
        self._running.pop(self, None)
        return self._is_lost() or self._cancel_result is not INTERRUPTED

    async def _call(
        self, context: TurnContext, method: str, positional: Sequence[Any], named: Mapping[str, Any]
    ) -> tuple[InvocationResult, Document]:
        """Run a method; return its result, and after a success the changed document."""
        result: InvocationResult
        document, transaction, returned = context.document, context.transaction, False
        try:
            value = await getattr(self._actor, method)(*positional, **named)
            returned = True
            result = InvocationValue(write_json(within("result", self.schema.method(method).result.encode, value)))
            document = context.finish()
        except InvocationFailed as error:
            result = refusal(error.reason, platform_of(error))
        except BaseException as error:  # noqa: BLE001 - an actor may raise anything
            reraise_fatal(error)
            if transaction is None or transaction.failure is None or transaction.failure.platform != CONFLICT:
                _log.error("actor method %s.%s failed", self.reference, method, exc_info=True)
            if returned and isinstance(error, Mismatch):
                result = refusal(f"nothing was saved, because {method} left an invalid {error}")
            else:
                result = failure_of("the invocation", error)
        context.end()
        return result if transaction is None else transaction.verdict(result), document

    async def _save(self, context: TurnContext, document: Document | None) -> InvocationFailure | None:
        """Commit a successful turn, and return the failure of that, if any."""
        failure = await self._storage.save(document, context.transaction)
        if failure is None:
            _run_all(context.effects)
        return failure

    async def _settle(self, context: TurnContext, header: Header, failure: InvocationFailure) -> InvocationFailure:
        """Return the response to a failed turn, after making sure that no earlier attempt of it is saved later."""
        self._end_turn(context)
        storage = self._storage
        document = storage.snapshot.document
        if failure.platform == CONFLICT:
            return failure
        if header.slot and header.repeated:
            document = with_failure(document, header, failure.description, self.host.now())
            return await storage.save(document) or replace(failure, platform=SETTLED)
        if header.key and not storage.trusted:
            return await storage.save(document) or failure
        return failure

    async def _interleaved_result(self, turn: Turn) -> InvocationResult | Failure:
        """Run a re-entrant method on a copy of the last saved state."""
        storage, header, method = self._storage, turn.arguments.header, turn.invocation.method
        # Under a lock, the transaction may have been committed and acknowledged already.
        snapshot = storage.snapshot if storage.trusted and self._lock is None else await storage.load()
        if not isinstance(snapshot, Snapshot):
            self._work.set()
            return snapshot
        try:
            positional, named = self._type.bind(turn.invocation)
        except InvocationFailed as error:
            return refusal(error.reason)
        context = TurnContext(self, (turn,), self._claim, snapshot.document, header)
        if header.transaction:
            context.transaction = Transaction(header._replace(key=""))
        calling.set(context)
        try:
            result, document = await self._call(context, method, positional, named)
            if isinstance(result, InvocationFailure):
                return result
            if document != snapshot.document:
                return refusal(f"nothing was saved: {method} is @reentrant, so it must not change state or reminders")
            _run_all(context.effects)
            if context.transaction is None:
                return result
            if self.schema.stateful:
                context.transaction.add(storage.entry(snapshot, None))
            return context.transaction.response(result.value)
        finally:
            self._end_turn(context)

    # --- transactions ----------------------------------------------------------------------------

    def _begin(self, context: TurnContext, method: str, *, scheduled: bool) -> None:
        """Join the caller's transaction, or start one if the method is transactional."""
        header, host = context.header, self.host
        if header.transaction or self.schema.method(method).transactional:
            if scheduled:
                header = self._aborted.pop(method, header)
            name, started = header.transaction or host.new_id(), header.started or host.now()
            self._owner = Header(transaction=name, started=started, longest=header.longest)
            context.transaction = Transaction(self._owner)

    def _join(self, context: TurnContext, document: Document | None, result: InvocationValue) -> InvocationValue:
        """Keep a participant's changes under its lock, and hand its write to the caller."""
        transaction, storage = cast("Transaction", context.transaction), self._storage
        lock = self._lock
        if lock is None:
            if not (self.schema.stateful or context.effects):
                return transaction.response(result.value)  # nothing depends on the outcome
            lock = self._lock = Lock(transaction.header.transaction, self.host.new_id(), storage.snapshot.document)
        if document is not None:
            lock.document, lock.written = document, True
        lock.turns += 1
        lock.effects += context.effects
        transaction.add(
            storage.entry(storage.snapshot, lock.document if lock.written else None, lock.token, lock.turns)
        )
        seconds = min(_LOCK + transaction.header.longest / 500, _MAX_LOCK)
        self._stop_expiry = self.host.call_later(seconds, partial(self._unlock, UNKNOWN))
        return transaction.response(result.value)

    def _keep_lock(self) -> None:
        """Stop the lock's expiry."""
        if self._stop_expiry is not None:
            self._stop_expiry()
            self._stop_expiry = None

    def _release(self, arguments: str) -> None:
        """Handle the outcome of a transaction. It is ignored if the lock has expired, or a turn runs under it."""
        lock = self._lock
        try:
            token, turns, outcome = read_json(arguments)
        except (ValueError, TypeError):
            return
        if lock is not None and token == lock.token and self._stop_expiry is not None and type(outcome) is int:
            self._unlock(outcome if turns == lock.turns else UNKNOWN)

    def _unlock(self, outcome: int) -> None:
        lock = self._lock
        if lock is None:
            return
        self._keep_lock()
        self._lock = self._owner = None
        if outcome == UNKNOWN:
            self._storage.distrust()
        elif outcome != NOT_COMMITTED:
            if lock.written:
                self._storage.adopt(lock.document, outcome)
            _run_all(lock.effects)
        self._work.set()

    def _try_again(self, turn: Turn, context: TurnContext, result: InvocationResult | Failure, started: float) -> bool:
        """Schedule another attempt if this turn was the root of a transaction that met a conflict, and time is left."""
        header, transaction, (invocation, reply_to, _) = context.header, context.transaction, turn
        if transaction is None or header.transaction:
            return False
        if not isinstance(result, InvocationFailure) or result.platform != CONFLICT:
            return False
        host, now, first = self.host, self._now(), transaction.header.started
        if isinstance(reply_to, Tick):  # it schedules itself
            self._aborted[invocation.method] = transaction.aged(header, now - started)
            return False
        delay = host.random.uniform(0.5, 1) * min(_GRACE / 2 * 2 ** min(header.attempt, 10), _MAX_BACKOFF)
        deadline = getattr(reply_to, "until", None)
        if deadline is None or deadline == float("inf"):
            deadline = now + host.node.settings.timeout - (host.now() - first) / 1_000
        # An attempt that ends after the deadline would leave the caller without an outcome.
        if now + delay + 2 * (now - started) >= deadline:
            return False
        again = DurableInvocation.of(invocation, transaction.aged(header, now - started).text())
        host.call_later(delay, partial(host.redeliver, again, reply_to))
        return True

    # --- reminders -------------------------------------------------------------------------------

    async def _remind(self, context: TurnContext) -> InvocationResult:
        """Fire the earliest reminder if it is due. Its removal is saved with the changes of its method."""
        storage, before, now = self._storage, context.document, self.host.now()
        if before.due is None or before.due > now:
            return InvocationValue("false")
        name, reminder = min(before.reminders.items(), key=lambda item: item[1].next_attempt)
        if reminder.every is None:
            context.cancel_reminder(name)
        else:
            due = reminder.due + (max(now - reminder.due, 0) // reminder.every + 1) * reminder.every
            context.put_reminder(name, reminder._replace(due=due, failures=0, retry=None))
        failure, started = await self._fire(context, reminder.method, reminder.arguments), now
        if observed.actors is not None:
            from orbit_net._cluster.actors.actor_stats import emit_reminder  # noqa: PLC0415 - few observe

            late, seconds = (started - reminder.due) / 1_000, (self.host.now() - started) / 1_000
            emit_reminder(self.reference, name, reminder.method, late, seconds, failed=failure is not None)
        if failure is not None:
            if storage.broken or self._is_interrupted() or failure.platform == LOST:
                return failure
            self._end_turn(context)
            conflict = failure.platform == CONFLICT
            delay = _MAX_BACKOFF if conflict else min(2 ** min(reminder.failures, 10), _MAX_REMINDER_BACKOFF)
            if not conflict:
                text, extra = "reminder %r of %s failed, retrying in %g s: %s", {"actor": str(self.reference)}
                _log.warning(text, name, self.reference, delay, failure.description, extra=extra)
            elif context.transaction is not None:
                seconds = max(self.host.now() - started, 0) / 1_000
                self._aborted[reminder.method] = context.transaction.aged(NO_HEADER, seconds)
            retry = self.host.now() + int(delay * 1_000)
            reminder = reminder._replace(failures=reminder.failures + (not conflict), retry=retry)
            failure = await storage.save(before._replace(reminders={**before.reminders, name: reminder}))
        due = storage.snapshot.document.due or 0
        return failure or InvocationValue(write_json(0 < due <= self.host.now()))

    async def _fire(self, context: TurnContext, method: str, arguments: list[Any]) -> InvocationFailure | None:
        try:
            schema = self.schema.method(method)
            schema.parameters.check(arguments, {})
            positional, _ = schema.decode(read_json(write_json(arguments)), {})  # a copy, which the method may change
        except (ValueError, TypeError) as error:
            return refusal(f"it does not fit the class: {error}")
        self._begin(context, method, scheduled=True)
        # With a scope of its own, max_turn cancels only the method, and the turn goes on to postpone the reminder.
        outer = self._scope
        try:
            with anyio.CancelScope() as self._scope:
                result, document = await self._call(context, method, positional, {})
        finally:
            self._scope = outer
        if self._is_interrupted():
            failure, self._cancel_result = self._cancel_result, INTERRUPTED
            return failure
        return result if isinstance(result, InvocationFailure) else await self._save(context, document)


def _run_all(effects: Iterable[Callable[[], None]]) -> None:
    for effect in effects:
        effect()
