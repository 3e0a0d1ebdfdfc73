"""The leader's evaluation of a call or a transactional reminder, which turns it into writes and an outcome.

**A proxy's retries apply once.** A call in a lane stores its outcome in the lane's row if it changes anything, or is
itself a retry. A copy of that call then gets the same outcome, and an earlier call of the lane is not run.

**A reminder's retries repeat no change.** The calls of one that may wait commit separately, and each of its attempts
makes them again. So such a call needs an idempotency key, or must change nothing when it is run a second time.
"""

from __future__ import annotations

import logging
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from orbit_net._actors.classes.definition import TRANSACTIONAL
from orbit_net._actors.classes.encoding.conversion import Mismatch
from orbit_net._actors.classes.records.receipts import MAX_RESULT, size_of
from orbit_net._actors.classes.records.schedule import with_corrected_reminders
from orbit_net._actors.classes.schema.guard import record_of
from orbit_net._actors.quarantine import Quarantine
from orbit_net._actors.replicated.due import first_due
from orbit_net._actors.replicated.large_results import digest_of
from orbit_net._actors.replicated.protocol import (
    NOT_KEPT,
    WOULD_REPEAT,
    CallRequest,
    Failed,
    Fired,
    Held,
    Lane,
    LaneRow,
    RemindRequest,
    encode_outcome,
)
from orbit_net._actors.replicated.rows import RECORD
from orbit_net._actors.replicated.step import Step
from orbit_net._actors.replicated.store import record_in
from orbit_net._actors.replicated.waiting_step import WAITS_AND_TRANSACTS
from orbit_net._actors.state.ids import id_of, reference_of
from orbit_net._base.aio.backend import current_backend
from orbit_net._base.strict_json import read_own_json, write_unicode_json
from orbit_net._transports.common.replication import Evaluation, Route
from orbit_net._transports.streams.failure import classes_of, refusal
from orbit_net._transports.streams.reply_to import BACKED_OFF, PLATFORM, SAVE_IN_DOUBT, SETTLED
from orbit_net.model import InvocationFailure

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

    from orbit_net._actors.classes.actor_class import ActorClass
    from orbit_net._actors.replicated.step import Engine
    from orbit_net._actors.replicated.worker import Worker
    from orbit_net._transports.common.replication import Read, Routes
    from orbit_net.model import AddressableReference

_log: Final = logging.getLogger("orbit_net.messaging")

_REPEATS: Final = (
    "a retry of the reminder would apply its call of {}.{} again. Give the call an idempotency_key from self.key and "
    "self.reminder, or mark the called method as @idempotent, or the reminder's method as @transactional"
)
_REMINDER_WAITED: Final = f"has waited, and changed nothing: {WAITS_AND_TRANSACTS}"
_OVERTAKEN: Final = Failed("the caller has made a later call since, so this one is not repeated", SAVE_IN_DOUBT, "")
_WAITED: Final = (
    "has waited, and changed nothing. In a Raft group, a method runs in one step, and awaits only other actors, one at "
    "a time: wait in its caller or in a reminder that is not @transactional, or run the class on an OrbitNode"
)


@dataclass(slots=True)
class _Run:
    """A finished step. Its ``result`` is JSON, or a failure, which has no writes."""

    step: Step
    result: Any
    writes: dict[str, str | None]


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
        self._history_rows = {RECORD + record_of(name): name for name in engine.classes}
        self._histories: dict[str, str | None] = dict.fromkeys(self._history_rows)
        self._entry: Read | None = None
        self._entry_time = 0
        self._is_started = False

    def routes(self) -> Routes:
        """Return the requests that it evaluates."""
        return {
            "call": Route(CallRequest, self._call, may_skip_log=True),
            "remind": Route(RemindRequest, self._remind),
        }

    def start(self) -> None:
        """Run calls from now on. Until the classes are admitted, they could misread the stored states."""
        self._is_started = True
        self._now = current_backend().clock

    # --- calls -----------------------------------------------------------------------------------

    def _call(self, call: CallRequest, read: Read) -> Evaluation:
        if not self._is_started:
            return Evaluation(False)
        if read is not self._entry:
            self._begin_entry(read)
        lane = None
        if call.lane is not None:
            lane = Lane(*call.lane)
            earlier = _earlier_outcome(read, lane)
            if earlier is not None:
                return earlier
        reference = call.reference()
        holds = self._engine.holds
        if holds.turned_away:
            row = holds.keeps_turning_away(call.member, reference, call.resumes)
            if row is not None:
                return Evaluation(False, encode_outcome(Held(row)))
        if call.is_of_reminder:
            run = self._run_repeatable(reference, call, read)
        else:
            run = self._invoke(Step(self._engine, read), reference, call)
        step = run.step
        # Only the calls of the held actor itself keep their order. One that merely needs it delays no other.
        if step.held is not None and call.member and step.held == RECORD + id_of(reference):
            holds.turned_away[call.member, reference] = step.held
        if step.is_void:
            return _discarded(step)
        if lane is not None:
            return self._in_lane(lane, _outcome_of(run.result), run.writes)
        if isinstance(run.result, str):
            return Evaluation(True, run.result, run.writes)
        return Evaluation(False, encode_outcome(_outcome_of(run.result)))

    def _in_lane(self, lane: Lane, outcome: str | Failed, writes: dict[str, str | None]) -> Evaluation:
        """Return the evaluation of a call that a proxy may send again."""
        uses_key = isinstance(outcome, str)
        # A first attempt that has changed nothing can simply run again. But a retry's outcome is stored, or else a
        # delayed first attempt could still apply after it.
        if not (writes or lane.is_retry):
            # As on an OrbitNode, a nested read uses up no key, and is made again.
            return Evaluation(uses_key and not lane.is_derived, encode_outcome(outcome))
        if lane.is_retry and isinstance(outcome, Failed) and outcome.platform == PLATFORM:
            outcome = outcome._replace(platform=SETTLED)  # tells the proxy that no earlier attempt has applied either
        stored = LaneRow(lane.sequence, self._entry_time, encode_outcome(_kept(outcome)))
        writes[lane.row] = write_unicode_json(stored, may_be_deep=False)
        return Evaluation(uses_key, encode_outcome(outcome), writes)

    def _run_repeatable(self, reference: AddressableReference, call: CallRequest, read: Read) -> _Run:
        """Run a call that each attempt of a reminder makes again, and refuse it if its repetition changes anything."""
        now = self._engine.clock()  # one time for both runs, so that saving ``self.now()`` is no further change
        first = self._invoke(Step(self._engine, read, clock=lambda: now), reference, call)
        if not first.writes:
            return first
        if call.method in self._engine.classes[reference.addressable_type].idempotent:
            return first

        def read_after(row: str) -> str | None:
            if row in first.writes:
                return first.writes[row]
            return read(row)

        # A method that deletes may well raise at its repetition.
        repetition = Step(self._engine, read_after, clock=lambda: now, logs_errors=False)
        second = self._invoke(repetition, reference, call)
        if any(text != read_after(row) for row, text in second.writes.items()):
            return _Run(first.step, refusal(_REPEATS.format(reference, call.method), WOULD_REPEAT), {})
        if repetition.is_void:
            return second
        return first

    def _invoke(self, step: Step, reference: AddressableReference, call: CallRequest) -> _Run:
        method = call.method
        return self._run(step, reference, method, step.run(reference, method, call.arguments, call.tags), _WAITED)

    # --- reminders -------------------------------------------------------------------------------

    def _remind(self, request: RemindRequest, read: Read) -> Evaluation:
        if not self._is_started:
            return Evaluation(False)
        if read is not self._entry:
            self._begin_entry(read)
        engine = self._engine
        reference = reference_of(request.actor)
        actor_class = engine.classes.get(reference.addressable_type)
        if actor_class is None:
            return Evaluation(False)
        row = RECORD + request.actor
        step = Step(engine, read)
        stored = step.load(row, actor_class, reference, "")
        if isinstance(stored, InvocationFailure):
            return _discarded(step)
        now = int(engine.clock() * 1_000)
        after = with_corrected_reminders(stored, now)
        due = first_due(after, now)
        outcome = None
        # Calls may have changed the reminders since the request was made, so the one that is first now counts.
        if due is not None and (due.name == request.name or is_transactional(actor_class, due.reminder.method)):
            method = due.reminder.method
            run = self._run(step, reference, method, step.fire(actor_class, reference, stored, due), _REMINDER_WAITED)
            if step.is_void:
                return _discarded(step)
            if not isinstance(run.result, InvocationFailure):
                return Evaluation(True, encode_outcome(Fired(due.name, method, due.reminder.due, None)), run.writes)
            outcome = Fired(due.name, method, due.reminder.due, run.result.description)
            after = due.failed(run.result, now)
        if after is stored:
            return Evaluation(True)
        writes = engine.documents.writes(row, stored, after, actor_class.definition, read)
        return Evaluation(True, encode_outcome(outcome), writes)

    # --- for both --------------------------------------------------------------------------------

    def _begin_entry(self, read: Read) -> None:
        """Do what the requests of one entry need only once."""
        self._entry = read
        self._entry_time = self._key_time()
        # Learn of the fields that another voter's newer classes have added. It writes no state with them before its
        # history has committed, and so none in the entry that has that history.
        for row, name in self._history_rows.items():
            text = read(row)
            if text != self._histories[row]:
                self._histories[row] = text
                self._engine.schemas.follow(name, record_in(row, text))
                self._engine.documents.clear()

    def _run(
        self, step: Step, reference: AddressableReference, method: str, turn: Coroutine[Any, Any, Any], if_it_waits: str
    ) -> _Run:
        """Run a step's first turn to its end."""
        started = self._now()
        if self._quarantine.entries and self._quarantine.holds(reference, method, started):
            turn.close()
            text = f"{method} was not run: it has just blocked the Raft leader. Try again later"
            return _Run(step, refusal(text, BACKED_OFF), {})
        context = self._engine.new_context()
        try:
            trap = context.run(turn.send, None)
        except StopIteration as end:
            result = end.value
        else:
            step.end()  # the rest of the method still runs, and must reach no actor
            self._worker.abandon(context, turn, trap)
            result = refusal(f"{method} {if_it_waits}")
        blocked = self._now() - started
        if blocked >= self._max_block:  # its caller's retries would otherwise depose each leader in turn
            seconds = self._quarantine.add(reference, method, blocked, self._now())
            text = "actor method %s.%s has blocked the Raft leader for %.1f s, and is refused for %.0f s"
            _log.error(text, reference, method, blocked, seconds)
        if isinstance(result, InvocationFailure):
            return _Run(step, result, {})
        try:
            return _Run(step, result, step.writes())
        except Mismatch as error:
            return _Run(step, refusal(f"nothing was saved: {error}"), {})


def is_transactional(actor_class: ActorClass, method: str) -> bool:
    """Return whether a class has a method of this name that runs in one step, also as a reminder's."""
    return hasattr(getattr(actor_class.definition.actor_class, method, None), TRANSACTIONAL)


def _outcome_of(result: str | InvocationFailure) -> str | Failed:
    if isinstance(result, str):
        return result
    return Failed(result.description, result.platform, classes_of(result))


def _kept(outcome: str | Failed) -> str | Failed:
    """Return an outcome for a lane's row."""
    if isinstance(outcome, str) and size_of(outcome) > MAX_RESULT:
        return Failed(NOT_KEPT, SAVE_IN_DOUBT, digest_of(outcome))
    return outcome


def _discarded(step: Step) -> Evaluation:
    """Return the evaluation of a step whose result means nothing."""
    if step.lack is not None:
        return Evaluation(False, encode_outcome(step.lack))
    if step.held is not None:
        return Evaluation(False, encode_outcome(Held(step.held)))
    return Evaluation(False)


def _earlier_outcome(read: Read, lane: Lane) -> Evaluation | None:
    """Return the evaluation of a call that must not run (again), or None."""
    text = read(lane.row)
    if text is None:
        return None
    stored = LaneRow(*read_own_json(text))
    if stored.sequence == lane.sequence:
        return Evaluation(isinstance(stored.outcome, str), stored.outcome)
    if stored.sequence > lane.sequence:
        return Evaluation(False, encode_outcome(_OVERTAKEN))
    return None
