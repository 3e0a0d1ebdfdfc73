"""The leader's evaluation of a call or a transactional reminder, which turns it into writes and an outcome.

A call is ``["call", type, key, method, arguments, tags, lane, member, resumes]``. Its outcome is the result's JSON,
``["failed", description, platform, classes]``, ``["lacks", type, method, version]``, ``["held", row]``, or None if the
leader is not ready to run any class.

``["remind", ID]`` fires an actor's first reminder, if that is due and transactional. Its outcome is ``["fired", name,
method, due, failure]``, or one of the last three.

**A proxy's retries apply once.** A call in a lane stores its outcome in the lane's row if it changes anything, or is
itself a retry. A copy of that call then gets the same outcome, and an earlier call of the lane is not run.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Any, Final, TypeVar

from orbit_net._actors.classes.definition import TRANSACTIONAL
from orbit_net._actors.classes.encoding.conversion import Mismatch
from orbit_net._actors.classes.records.receipts import MAX_RESULT
from orbit_net._actors.classes.records.schedule import after_failed_reminder, due_reminder, with_corrected_reminders
from orbit_net._actors.classes.schema.guard import record_of
from orbit_net._actors.quarantine import Quarantine
from orbit_net._actors.replicated.rows import RECORD
from orbit_net._actors.replicated.step import Step
from orbit_net._actors.replicated.store import record_in
from orbit_net._actors.state.ids import reference_of
from orbit_net._base.aio.backend import current_backend
from orbit_net._base.strict_json import read_own_json, write_unicode_json
from orbit_net._transports.common.model.key import key_of
from orbit_net._transports.common.model.message import new_invocation
from orbit_net._transports.common.model.reference import new_reference, new_string_key
from orbit_net._transports.common.replication import Evaluation
from orbit_net._transports.streams.failure import classes_of, refusal
from orbit_net._transports.streams.reply_to import PLATFORM, SAVE_IN_DOUBT, SETTLED
from orbit_net.model import AddressableReference, Int32Key, Invocation, InvocationFailure

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine
    from contextvars import Context

    from orbit_net._actors.classes.actor_class import ActorClass
    from orbit_net._actors.replicated.step import Engine
    from orbit_net._actors.replicated.worker import Worker
    from orbit_net._transports.common.replication import Read

_log: Final = logging.getLogger("orbit_net.messaging")

T = TypeVar("T")

_NOT_KEPT: Final = "failed", "the call was applied, but its result was too large to keep for a retry", SAVE_IN_DOUBT, ""
_OVERTAKEN: Final = "failed", "the caller has made a later call since, so this one is not repeated", SAVE_IN_DOUBT, ""
_WAITED: Final = (
    "has waited, and changed nothing. In a Raft group, a method runs in one step, and awaits only other actors, one at "
    "a time: wait in its caller or in a reminder that is not @transactional, or run the class on an OrbitNode"
)


def key_field(reference: AddressableReference) -> Any:
    """Return an actor's key for a request: its value, or a list of that for 32 bits."""
    key = reference.key
    return [key.key] if isinstance(key, Int32Key) else getattr(key, "key", None)


def _reference_of(actor_type: str, key: Any) -> AddressableReference:
    if type(key) is str:
        return new_reference(actor_type, new_string_key(key))
    return AddressableReference(actor_type, Int32Key(*key) if isinstance(key, list) else key_of(key))


def _failed(failure: InvocationFailure) -> list[str]:
    return ["failed", failure.description, failure.platform, classes_of(failure)]


class CallExecutor:
    """Runs the calls of ``engine``'s classes, in evaluations that ``worker`` has started.

    Args:
        engine: The classes.
        worker: Takes a method that waits.
        key_time: Returns the group's time in milliseconds.
        max_block: Seconds of one call after which the followers may have started an election.
    """

    def __init__(self, engine: Engine, worker: Worker, key_time: Callable[[], int], max_block: float) -> None:
        self._engine = engine
        self._worker = worker
        self._key_time = key_time
        self._max_block = max_block
        self._quarantine = Quarantine()
        self._histories: dict[str, str | None] = {RECORD + record_of(name): None for name in engine.classes}
        self._context: Context | None = None

    def start(self, context: Context) -> None:
        """Run calls from now on, each in a copy of ``context``."""
        self._context = context
        self._now = current_backend().clock

    def execute(self, request: list[Any], read: Read) -> Evaluation:
        """Return the outcome and the writes of a request. Raises :class:`ValueError` if it is invalid."""
        if self._context is None:
            return Evaluation(False)
        self._follow_histories(read)
        return self._call(request, read) if request[0] == "call" else self._remind(request[1], read)

    def _call(self, request: list[Any], read: Read) -> Evaluation:
        _, actor_type, key, method, arguments, tags, lane, member, resumes = request
        if lane is not None and (earlier := _earlier_outcome(read, *lane[:2])) is not None:
            return Evaluation(isinstance(earlier, str), earlier)
        reference, turned_away = _reference_of(actor_type, key), self._engine.holds.turned_away
        if turned_away and (member, reference) in turned_away:
            if not resumes:
                return Evaluation(False, ["held", turned_away[member, reference]])
            del turned_away[member, reference]
        step = Step(self._engine, read)
        invocation = new_invocation(Invocation, reference, method, arguments, None)
        result, writes = self._run(step, reference, method, step.run(invocation, tags))
        if step.held is not None and member:
            turned_away[member, reference] = step.held
        if step.held is not None or step.lack is not None:
            return _discarded(step)
        outcome = result if isinstance(result, str) else _failed(result)
        uses_key = isinstance(result, str)
        if lane is not None:
            row, sequence, is_retry, is_derived = lane
            if is_derived and not (writes or is_retry):  # as on an OrbitNode, a nested read is made again
                uses_key = False
            if is_retry and isinstance(outcome, list) and outcome[2] == PLATFORM:
                outcome[2] = SETTLED
            if writes or is_retry:
                kept = _NOT_KEPT if isinstance(outcome, str) and len(outcome) > MAX_RESULT else outcome
                writes[row] = write_unicode_json((sequence, self._key_time(), kept), may_be_deep=False)
        return Evaluation(uses_key, outcome, writes)

    def _remind(self, actor: str, read: Read) -> Evaluation:
        engine, reference, row = self._engine, reference_of(actor), RECORD + actor
        step, now = Step(engine, read), int(engine.clock() * 1_000)
        if (actor_class := engine.classes.get(reference.addressable_type)) is None:
            return Evaluation(False)
        stored = step.load(row, actor_class, reference, "")
        if isinstance(stored, InvocationFailure):
            return _discarded(step)
        before = after = with_corrected_reminders(stored, now)
        outcome, due = None, due_reminder(before, now)
        if due is not None and is_transactional(actor_class, due[1].method):
            name, reminder = due
            fired = before.with_reminder(name, reminder.fired(now))
            firing = step.fire(actor_class, reference, stored, fired, reminder)
            failure, writes = self._run(step, reference, reminder.method, firing)
            if step.held is not None or step.lack is not None:
                return _discarded(step)
            outcome = "fired", name, reminder.method, reminder.due, failure and failure.description
            if failure is None:
                return Evaluation(True, outcome, writes)
            after = after_failed_reminder(before, name, failure, now)
        writes = {} if after is stored else engine.documents.writes(row, stored, after, actor_class.definition, read)
        return Evaluation(True, outcome, writes)

    def _follow_histories(self, read: Read) -> None:
        """Learn of the fields that another voter's newer classes have added."""
        for row, name in zip(self._histories, self._engine.classes, strict=True):
            text = read(row)
            if text != self._histories[row]:
                self._histories[row] = text
                self._engine.schemas.follow(name, record_in(row, text))
                self._engine.documents.clear()

    def _run(
        self, step: Step, reference: AddressableReference, method: str, turn: Coroutine[Any, Any, T | InvocationFailure]
    ) -> tuple[T | InvocationFailure, dict[str, str | None]]:
        """Run a step's first turn to its end, and return its result with the step's writes."""
        assert self._context is not None
        context, started = self._context.copy(), self._now()
        if self._quarantine.entries and self._quarantine.holds(reference, method, started):
            turn.close()
            return refusal(f"{method} was not run: it has just blocked the Raft leader. Try again later"), {}
        try:
            trap = context.run(turn.send, None)
        except StopIteration as end:
            result: T | InvocationFailure = end.value
        else:
            step.end()
            self._worker.abandon(context, turn, trap)
            result = refusal(f"{method} {_WAITED}")
        if (blocked := self._now() - started) >= self._max_block:
            seconds = self._quarantine.add(reference, method, blocked, self._now())
            text = "actor method %s.%s has blocked the Raft leader for %.1f s, and is refused for %.0f s"
            _log.error(text, reference, method, blocked, seconds)
        try:
            return result, {} if isinstance(result, InvocationFailure) else step.writes()
        except Mismatch as error:
            return refusal(f"nothing was saved: {error}"), {}


def is_transactional(actor_class: ActorClass, method: str) -> bool:
    """Return whether a class has a method of this name that runs in one step, also as a reminder's."""
    return hasattr(getattr(actor_class.definition.actor_class, method, None), TRANSACTIONAL)


def _discarded(step: Step) -> Evaluation:
    if step.lack is not None:
        return Evaluation(False, ["lacks", *step.lack])
    return Evaluation(False, step.held and ["held", step.held])


def _earlier_outcome(read: Read, row: str, sequence: int) -> Any:
    """Return the outcome of a call that must not run (again), or None."""
    text = read(row)
    if text is None:
        return None
    stored, _, outcome = read_own_json(text)
    if stored == sequence:
        return outcome
    return _OVERTAKEN if stored > sequence else None
