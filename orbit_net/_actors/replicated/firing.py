"""Fires the first reminder of one actor, on the leader.

A transactional reminder is a request like a call, and runs in one step. Any other may wait, so it runs in a task:

1. The leader holds the actor, which turns away its calls.
2. It commits the reminder as if this attempt had failed. So the method sees only committed state, and a method that
   stops its leader is tried again with a growing delay, and not by each leader in turn.
3. The method runs. Its changes commit only if the actor's row is still the one from the second step.

If it begins a transaction before it has waited, the second step is undone, and it runs in one step instead.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple

import anyio

from orbit_net._actors.actor_stats import emit_reminder
from orbit_net._actors.classes.encoding.conversion import Mismatch
from orbit_net._actors.classes.records.schedule import with_corrected_reminders
from orbit_net._actors.replicated.due import first_due
from orbit_net._actors.replicated.executor import is_transactional
from orbit_net._actors.replicated.protocol import Fired, Lack, RemindRequest, decode_outcome
from orbit_net._actors.replicated.rows import RECORD
from orbit_net._actors.replicated.store import TIMEOUT
from orbit_net._actors.replicated.waiting_step import WaitingStep
from orbit_net._actors.state.ids import id_of, reference_of
from orbit_net._actors.state.store import CommitFailed, Conflict
from orbit_net._base.lru import BoundedDict
from orbit_net._transports.common.replication import Verdict
from orbit_net._transports.group.swap import version_of
from orbit_net._transports.streams.failure import refusal
from orbit_net.errors import InvocationFailed
from orbit_net.model import InvocationFailure

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from orbit_net._actors.classes.actor_class import ActorClass
    from orbit_net._actors.classes.records.document import Document
    from orbit_net._actors.replicated.due import DueReminder
    from orbit_net._actors.replicated.step import Engine
    from orbit_net._actors.replicated.store import TableStore
    from orbit_net._actors.replicated.voters import VoterCode
    from orbit_net._transports.group.client import SystemClient
    from orbit_net.model import AddressableReference

_log: Final = logging.getLogger("orbit_net.messaging")

_MAX_REQUESTS: Final = 64
"""Requests of reminders in the group at one time. A call waits behind no more of them."""
_REST: Final = 0.3
"""Seconds in which the calls that were turned away return, before their actor's next reminder."""
_UNFINISHED: Final = refusal("its method is running, or the Raft leader has stopped during it")
_HAND_OVER: Final = 5.0
"""Seconds for which a reminder that the leader cannot run keeps its actor's later reminders waiting."""
_SUSPENSION: Final = 300.0
"""Seconds by which a suspended reminder is postponed each time: the longest delay of any failed reminder."""
_MAX_SUSPENDED: Final = 1_000_000
_RETRYING: Final = "retrying"
_SUSPENDED: Final = "and waits for the next Raft leader, as after a deployment"


class _Stored(NamedTuple):
    """An actor's ``row``, whose ``text`` has ``document``. ``due`` is the reminder to fire."""

    actor_class: ActorClass
    reference: AddressableReference
    row: str
    text: str | None
    document: Document
    due: DueReminder | None


class Firing:
    """Fires reminders of ``engine``'s classes while ``is_leader``. A method is cancelled after ``timeout`` seconds."""

    def __init__(
        self,
        engine: Engine,
        group: SystemClient,
        store: TableStore,
        voters: VoterCode,
        is_leader: Callable[[], bool],
        timeout: float,
    ) -> None:
        self._engine = engine
        self._group = group
        self._store = store
        self._voters = voters
        self._is_leader = is_leader
        self._timeout = timeout
        self._requests = anyio.Semaphore(_MAX_REQUESTS, fast_acquire=True)
        self._suspended: BoundedDict[tuple[AddressableReference, str], int] = BoundedDict(_MAX_SUSPENDED)
        """The due time of each reminder that has made a call which a retry would repeat, by actor and name.

        Only other code can cure that, and so only another leader. Each attempt would repeat its outside effects.
        """

    def _now(self) -> int:
        return int(self._engine.clock() * 1_000)

    async def fire(self, actor: str) -> float:
        """Fire a reminder if one is due, and return the seconds before the actor's next. Raises :class:`OrbitError`."""
        reference = reference_of(actor)
        actor_class = self._engine.classes.get(reference.addressable_type)
        if actor_class is None:
            return self._hand_over(Lack(reference.addressable_type, ""))
        stored = self._load(actor_class, reference, RECORD + actor)
        if isinstance(stored, Lack):
            return self._hand_over(stored)
        due = stored.due
        if due is None or is_transactional(actor_class, due.reminder.method):
            return await self._fire_in_one_step(stored)
        if self._is_suspended(reference, due):
            await self._replace(stored, due.postponed(_SUSPENSION))
            return 0.0
        lack = Lack(actor_class.name, due.reminder.method)
        is_lacking = not hasattr(actor_class.definition.actor_class, lack.method)
        # If no voter has the method, the attempt runs and fails, which stores that reason with the reminder.
        if is_lacking and self._voters.why_nowhere(lack, is_reminder=True) is None:
            return await self._wait_for_code(stored, due)
        return await self._hold_and_fire(actor_class, reference)

    def _hand_over(self, lack: Lack) -> float:
        if (reason := self._voters.why_nowhere(lack, is_reminder=True)) is not None:
            raise InvocationFailed(reason)
        return _REST

    async def _wait_for_code(self, stored: _Stored, due: DueReminder) -> float:
        """Leave a reminder to the voter that has its code. If that is slow to lead, let the actor's others pass."""
        is_overdue = due.now - due.reminder.next_attempt > _HAND_OVER * 1_000
        postponed = due.postponed(_REST)
        if is_overdue and first_due(postponed, due.now) is not None:
            await self._replace(stored, postponed)
            return 0.0
        return _REST

    def _is_suspended(self, reference: AddressableReference, due: DueReminder) -> bool:
        """Return whether this leader has refused a call of a reminder that has not been set again since."""
        refused = self._suspended.get((reference, due.name))
        return due.reminder.failures > 0 and refused == due.reminder.due

    def _load(self, actor_class: ActorClass, reference: AddressableReference, row: str) -> _Stored | Lack:
        step = WaitingStep(self._engine, self._group.table.get)
        document = step.load(row, actor_class, reference, "")
        if not isinstance(document, InvocationFailure):
            now = self._now()
            due = first_due(with_corrected_reminders(document, now), now)
            return _Stored(actor_class, reference, row, self._group.table.get(row), document, due)
        if step.lack is None:
            raise InvocationFailed(document.description)
        return step.lack

    # --- in one step -----------------------------------------------------------------------------

    async def _fire_in_one_step(self, stored: _Stored, name: str | None = None) -> float:
        """Fire a transactional reminder, or the one with ``name``."""
        started = self._now()
        request = RemindRequest("remind", stored.row.removeprefix(RECORD), name)
        async with self._requests:
            committed = await self._group.submit(request, None, TIMEOUT, resends=0)
        if committed.verdict not in (Verdict.SUCCEEDED, Verdict.FAILED):  # the entry was too large
            return await self._record_failure(stored, f"nothing was saved: {committed.result}")
        outcome = decode_outcome(committed.result)
        if isinstance(outcome, Fired):
            self._report(stored.reference, started, outcome)
        if committed.verdict is Verdict.SUCCEEDED:
            return 0.0
        if not isinstance(outcome, Lack):  # it needs a held actor, or this leader is starting
            return _REST
        reason = self._voters.why_nowhere(outcome, is_reminder=True)
        if reason is not None:
            return await self._record_failure(stored, reason)
        if stored.due is None:
            return _REST
        return await self._wait_for_code(stored, stored.due)

    async def _record_failure(self, before: _Stored, reason: str) -> float:
        """Postpone the reminder that was due ``before`` an attempt whose entry could not store its failure."""
        # Calls may have changed the actor meanwhile.
        stored = self._load(before.actor_class, before.reference, before.row)
        if isinstance(stored, Lack) or stored.due is None or before.due is None:
            return _REST
        due = stored.due
        if (due.name, due.reminder) != (before.due.name, before.due.reminder):
            return _REST
        await self._replace(stored, due.failed(refusal(reason), due.now))
        self._report(stored.reference, before.due.now, _fired(due, reason))
        return 0.0

    # --- in a task -------------------------------------------------------------------------------

    async def _hold_and_fire(self, actor_class: ActorClass, reference: AddressableReference) -> float:
        handed_back = None
        with self._engine.holds.holding(RECORD + id_of(reference)) as hold:
            for _ in range(2):  # the first may find writes from before the hold, which had not been applied
                with suppress(Conflict):
                    handed_back = await self._fire_held(actor_class, reference)
                    break
        rest = _REST if hold.has_turned_away else 0.0
        if handed_back is not None and handed_back.due is not None:
            return max(rest, await self._fire_in_one_step(handed_back, handed_back.due.name))
        return rest

    async def _fire_held(self, actor_class: ActorClass, reference: AddressableReference) -> _Stored | None:
        """Run the due reminder. Return the actor as it is stored again, if that reminder must run in one step."""
        stored = self._load(actor_class, reference, RECORD + id_of(reference))
        if isinstance(stored, Lack) or stored.due is None:
            return None
        due = stored.due
        # A call may have replaced the reminder before the hold began.
        if is_transactional(actor_class, due.reminder.method) or self._is_suspended(reference, due):
            return None
        begun = await self._replace(stored, due.failed(_UNFINISHED, due.now))
        if not self._is_leader():  # a later leader has committed that write, and this node's hold means nothing
            return None
        step = WaitingStep(self._engine, self._group.table.get)
        failure = await step.attempt(actor_class, reference, begun.document, due, self._timeout)
        if step.needs_one_step:
            return await self._replace(begun, due.document)  # this attempt does not count
        if step.would_repeat:
            self._suspended[reference, due.name] = due.reminder.due
        else:
            self._suspended.pop((reference, due.name), None)
        reason = await self._save(begun, due, step, failure)
        outlook = _SUSPENDED if step.would_repeat else _RETRYING
        self._report(reference, due.now, _fired(due, reason), outlook)
        return None

    async def _save(
        self, begun: _Stored, due: DueReminder, step: WaitingStep, failure: InvocationFailure | None
    ) -> str | None:
        """Store the changes of an attempt or its failure, and return the reason of that."""
        try:
            if failure is None:
                try:
                    await self._swap(begun, step.writes())
                except (Mismatch, CommitFailed) as error:
                    failure = refusal(f"nothing was saved: {error}")
                else:
                    return None
            await self._replace(begun, due.failed(failure, self._now()))
        except Conflict:
            return "nothing was saved, because a repair or another leader has changed the actor"
        return failure.description

    # --- for both --------------------------------------------------------------------------------

    async def _replace(self, stored: _Stored, document: Document) -> _Stored:
        """Replace an actor's document. Raises :class:`Conflict` if it has changed."""
        definition = stored.actor_class.definition
        writes = self._engine.documents.writes(stored.row, stored.document, document, definition, self._group.table.get)
        await self._swap(stored, writes)
        return stored._replace(text=writes[stored.row], document=document)

    async def _swap(self, stored: _Stored, writes: Mapping[str, str | None]) -> None:
        async with self._requests:
            await self._store.swap({stored.row: version_of(stored.text)}, writes)

    def _report(self, reference: AddressableReference, started: int, fired: Fired, outlook: str = _RETRYING) -> None:
        late = max(started - fired.due, 0) / 1_000
        seconds = max(self._now() - started, 0) / 1_000
        emit_reminder(reference, fired.name, fired.method, late, seconds, failed=fired.failure is not None)
        if fired.failure is not None:
            text = "reminder %r of %s failed, %s: %s"
            _log.warning(text, fired.name, reference, outlook, fired.failure, extra={"actor": str(reference)})


def _fired(due: DueReminder, failure: str | None) -> Fired:
    return Fired(due.name, due.reminder.method, due.reminder.due, failure)
