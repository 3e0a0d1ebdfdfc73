"""The leader's evaluation of a call or a transactional reminder, which turns it into writes and an outcome.

The outcome of a :class:`CallRequest` is the result's JSON, ``["failed", description, platform, classes]``, ``["lacks",
type, method, version]``, ``["held", row]``, or None if the leader is not ready to run any class. That of a
:class:`RemindRequest` is ``["fired", name, method, due, failure]``, or one of the last three.

**A proxy's retries apply once.** A call in a lane stores its outcome in the lane's row if it changes anything, or is
itself a retry. A copy of that call then gets the same outcome, and an earlier call of the lane is not run.

**A reminder's retries repeat no change.** The calls of one that may wait commit separately, and each of its attempts
makes them again. So such a call needs an idempotency key, or must change nothing when it is run a second time.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar

from orbit_net._actors.classes.definition import TRANSACTIONAL
from orbit_net._actors.classes.encoding.conversion import Mismatch
from orbit_net._actors.classes.records.receipts import MAX_RESULT, size_of
from orbit_net._actors.classes.records.schedule import with_corrected_reminders
from orbit_net._actors.classes.schema.guard import record_of
from orbit_net._actors.quarantine import Quarantine
from orbit_net._actors.replicated.due import first_due
from orbit_net._actors.replicated.large_results import digest_of
from orbit_net._actors.replicated.rows import RECORD
from orbit_net._actors.replicated.step import Step
from orbit_net._actors.replicated.store import record_in
from orbit_net._actors.replicated.waiting_step import WAITS_AND_TRANSACTS
from orbit_net._actors.state.ids import id_of, reference_of
from orbit_net._base.aio.backend import current_backend
from orbit_net._base.strict_json import read_own_json, write_unicode_json
from orbit_net._transports.common.model.key import key_of
from orbit_net._transports.common.model.message import new_invocation
from orbit_net._transports.common.model.reference import new_reference, new_string_key
from orbit_net._transports.common.replication import Evaluation
from orbit_net._transports.streams.failure import classes_of, refusal
from orbit_net._transports.streams.reply_to import BACKED_OFF, PLATFORM, SAVE_IN_DOUBT, SETTLED
from orbit_net.model import AddressableReference, Int32Key, Invocation, InvocationFailure

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Sequence

    from orbit_net._actors.classes.actor_class import ActorClass
    from orbit_net._actors.replicated.step import Engine
    from orbit_net._actors.replicated.worker import Worker
    from orbit_net._transports.common.replication import Read

_log: Final = logging.getLogger("orbit_net.messaging")

T = TypeVar("T")

WOULD_REPEAT: Final = "orbit_net: would repeat"
"""The platform of a reminder's call that was refused, because a retry of the reminder would apply it again."""
NOT_KEPT: Final = "the call was applied, but its result was too large to keep for a retry"
"""The description of the failure that stands for such a result. In place of classes, it has the result's digest."""

_REPEATS: Final = (
    "a retry of the reminder would apply its call of {}.{} again. Give the call an idempotency_key from self.key and "
    "self.reminder, or mark the called method as @idempotent, or the reminder's method as @transactional"
)
_REMINDER_WAITED: Final = f"has waited, and changed nothing: {WAITS_AND_TRANSACTS}"
_OVERTAKEN: Final = "failed", "the caller has made a later call since, so this one is not repeated", SAVE_IN_DOUBT, ""
_WAITED: Final = (
    "has waited, and changed nothing. In a Raft group, a method runs in one step, and awaits only other actors, one at "
    "a time: wait in its caller or in a reminder that is not @transactional, or run the class on an OrbitNode"
)


class CallRequest(NamedTuple):
    """A call in the group's request. A member leaves out the last item unless it is set.

    Attributes:
        kind: ``"call"``.
        key: The result of :func:`key_field`.
        arguments: Their JSON.
        tags: Those of the header.
        lane: For a call that a proxy retries: its lane's row, its sequence number, whether it is a retry, and whether
            its keys are derived.
        member: The member whose calls of this actor keep their order, or empty.
        resumes: The row of the held actor for which the call has waited as the first of its line, or False.
        is_of_reminder: Whether a reminder that may wait makes it, without an idempotency key.
    """

    kind: str
    actor_type: str
    key: Any
    method: str
    arguments: str
    tags: str
    lane: Sequence[Any] | None
    member: str
    resumes: str | bool
    is_of_reminder: bool = False


class RemindRequest(NamedTuple):
    """Fires the first reminder of the actor with this ID in one step: if it is due, and transactional or ``name``."""

    kind: str
    actor: str
    name: str | None = None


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


def _kept(outcome: str | list[str]) -> str | list[str]:
    """Return an outcome for a lane's row."""
    if isinstance(outcome, str) and size_of(outcome) > MAX_RESULT:
        return ["failed", NOT_KEPT, SAVE_IN_DOUBT, digest_of(outcome)]
    return outcome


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
        self._is_started = False

    def start(self) -> None:
        """Run calls from now on."""
        self._is_started = True
        self._now = current_backend().clock

    def execute(self, request: list[Any], read: Read) -> Evaluation:
        """Return the outcome and the writes of a request. Raises :class:`ValueError` if it is invalid."""
        if not self._is_started:
            return Evaluation(False)
        self._follow_histories(read)
        if request[0] == "call":
            return self._call(CallRequest(*request), read)
        return self._remind(RemindRequest(*request), read)

    def _call(self, call: CallRequest, read: Read) -> Evaluation:
        if call.lane is not None and (earlier := _earlier_outcome(read, *call.lane[:2])) is not None:
            return Evaluation(isinstance(earlier, str), earlier)
        reference = _reference_of(call.actor_type, call.key)
        holds = self._engine.holds
        if holds.turned_away and (row := holds.keeps_turning_away(call.member, reference, call.resumes)):
            return Evaluation(False, ["held", row])
        step = Step(self._engine, read)
        invocation = new_invocation(Invocation, reference, call.method, call.arguments, None)
        if call.is_of_reminder:
            step, result, writes = self._run_repeatable(invocation, call.tags, read)
        else:
            result, writes = self._run(step, reference, call.method, step.run(invocation, call.tags))
        if step.held is not None and call.member and step.held == RECORD + id_of(reference):
            holds.turned_away[call.member, reference] = step.held
        if step.held is not None or step.lack is not None:
            return _discarded(step)
        outcome = result if isinstance(result, str) else _failed(result)
        uses_key = isinstance(result, str)
        if call.lane is not None:
            row, sequence, is_retry, is_derived = call.lane
            if is_derived and not (writes or is_retry):  # as on an OrbitNode, a nested read is made again
                uses_key = False
            if is_retry and isinstance(outcome, list) and outcome[2] == PLATFORM:
                outcome[2] = SETTLED
            if writes or is_retry:
                writes[row] = write_unicode_json((sequence, self._key_time(), _kept(outcome)), may_be_deep=False)
        return Evaluation(uses_key, outcome, writes)

    def _run_repeatable(
        self, invocation: Invocation, tags: str, read: Read
    ) -> tuple[Step, str | InvocationFailure, dict[str, str | None]]:
        """Run a call that each attempt of a reminder makes again, and refuse it if its repetition changes anything."""
        reference = invocation.reference
        method = invocation.method
        now = self._engine.clock()  # one time for both runs, so that saving ``self.now()`` is no further change
        first = Step(self._engine, read)
        first.clock = lambda: now
        result, writes = self._run(first, reference, method, first.run(invocation, tags))
        if not writes or method in self._engine.classes[reference.addressable_type].idempotent:
            return first, result, writes

        def read_after(row: str) -> str | None:
            return writes[row] if row in writes else read(row)

        second = Step(self._engine, read_after)
        second.clock = first.clock
        second.logs_errors = False  # a method may well raise at its repetition
        _, rewrites = self._run(second, reference, method, second.run(invocation, tags))
        if any(text != read_after(row) for row, text in rewrites.items()):
            return first, refusal(_REPEATS.format(reference, method), WOULD_REPEAT), {}
        if second.held is not None or second.lack is not None:
            return second, result, {}
        return first, result, writes

    def _remind(self, request: RemindRequest, read: Read) -> Evaluation:
        engine = self._engine
        reference = reference_of(request.actor)
        row = RECORD + request.actor
        if (actor_class := engine.classes.get(reference.addressable_type)) is None:
            return Evaluation(False)
        step = Step(engine, read)
        stored = step.load(row, actor_class, reference, "")
        if isinstance(stored, InvocationFailure):
            return _discarded(step)
        now = int(engine.clock() * 1_000)
        after = with_corrected_reminders(stored, now)
        due = first_due(after, now)
        outcome = None
        if due is not None and (due.name == request.name or is_transactional(actor_class, due.reminder.method)):
            method = due.reminder.method
            firing = step.fire(actor_class, reference, stored, due)
            failure, writes = self._run(step, reference, method, firing, _REMINDER_WAITED)
            if step.held is not None or step.lack is not None:
                return _discarded(step)
            outcome = "fired", due.name, method, due.reminder.due, failure and failure.description
            if failure is None:
                return Evaluation(True, outcome, writes)
            after = due.failed(failure, now)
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
        self,
        step: Step,
        reference: AddressableReference,
        method: str,
        turn: Coroutine[Any, Any, T | InvocationFailure],
        if_it_waits: str = _WAITED,
    ) -> tuple[T | InvocationFailure, dict[str, str | None]]:
        """Run a step's first turn to its end, and return its result with the step's writes."""
        context = self._engine.new_context()
        started = self._now()
        if self._quarantine.entries and self._quarantine.holds(reference, method, started):
            turn.close()
            text = f"{method} was not run: it has just blocked the Raft leader. Try again later"
            return refusal(text, BACKED_OFF), {}
        try:
            trap = context.run(turn.send, None)
        except StopIteration as end:
            result: T | InvocationFailure = end.value
        else:
            step.end()
            self._worker.abandon(context, turn, trap)
            result = refusal(f"{method} {if_it_waits}")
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
