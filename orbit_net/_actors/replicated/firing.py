"""Fires the first reminder of one actor, on the leader.

A transactional reminder is a request like a call, and runs in one step. Any other may wait, so it runs in a task:

1. The leader holds the actor, which turns away its calls.
2. It commits the reminder as if this attempt had failed. So the method sees only committed state, and a method that
   stops its leader is tried again with a growing delay, and not by each leader in turn.
3. The method runs. Its changes commit only if the actor's row is still the one from the second step.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._actors.actor_stats import emit_reminder
from orbit_net._actors.classes.encoding.conversion import Mismatch
from orbit_net._actors.classes.records.schedule import after_failed_reminder, due_reminder, with_corrected_reminders
from orbit_net._actors.replicated.executor import is_transactional
from orbit_net._actors.replicated.rows import RECORD, version_of
from orbit_net._actors.replicated.step import Lack, Step
from orbit_net._actors.replicated.store import TIMEOUT
from orbit_net._actors.state.ids import reference_of
from orbit_net._actors.state.store import CommitFailed, Conflict
from orbit_net._transports.common.replication import Verdict
from orbit_net._transports.streams.failure import refusal
from orbit_net.errors import InvocationFailed
from orbit_net.model import InvocationFailure

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from orbit_net._actors.classes.actor_class import ActorClass
    from orbit_net._actors.classes.records.document import Document
    from orbit_net._actors.replicated.step import Engine
    from orbit_net._actors.replicated.store import TableStore
    from orbit_net._actors.replicated.voters import VoterCode
    from orbit_net._transports.raft.system_client import SystemClient
    from orbit_net.model import AddressableReference

_log: Final = logging.getLogger("orbit_net.messaging")

_MAX_REQUESTS: Final = 64
"""Requests of reminders in the group at one time. A call waits behind no more of them."""
_REST: Final = 0.3
"""Seconds in which the calls that were turned away return, before their actor's next reminder."""
_UNFINISHED: Final = refusal("its method is running, or the Raft leader has stopped during it")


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

    def _now(self) -> int:
        return int(self._engine.clock() * 1_000)

    async def fire(self, actor: str) -> float:
        """Fire a reminder if one is due, and return the seconds before the actor's next. Raises :class:`OrbitError`."""
        reference, row = reference_of(actor), RECORD + actor
        if (actor_class := self._engine.classes.get(reference.addressable_type)) is None:
            return self._hand_over(Lack(reference.addressable_type, ""))
        stored = self._load(actor_class, reference, row)
        if isinstance(stored, Lack):
            return self._hand_over(stored)
        due = due_reminder(with_corrected_reminders(stored, self._now()), self._now())
        if due is None or is_transactional(actor_class, due[1].method):
            return await self._fire_in_one_step(reference, actor)
        is_lacking = not hasattr(actor_class.definition.actor_class, due[1].method)
        if is_lacking and self._voters.why_nowhere(Lack(actor_class.name, due[1].method), is_reminder=True) is None:
            return _REST
        with self._engine.holds.holding(row) as hold:
            for _ in range(2):  # the first may find writes from before the hold, which had not been applied
                try:
                    await self._fire_held(actor_class, reference, row)
                except Conflict:
                    continue
                break
        return _REST if hold.has_turned_away else 0.0

    def _hand_over(self, lack: Lack) -> float:
        if (reason := self._voters.why_nowhere(lack, is_reminder=True)) is not None:
            raise InvocationFailed(reason)
        return _REST

    def _load(self, actor_class: ActorClass, reference: AddressableReference, row: str) -> Document | Lack:
        step = Step(self._engine, self._group.table.get, may_wait=True)
        stored = step.load(row, actor_class, reference, "")
        if not isinstance(stored, InvocationFailure):
            return stored
        if step.lack is None:
            raise InvocationFailed(stored.description)
        return step.lack

    async def _fire_in_one_step(self, reference: AddressableReference, actor: str) -> float:
        started = self._now()
        async with self._requests:
            verdict, result, _ = await self._group.submit(("remind", actor), None, TIMEOUT, resends=0)
        if verdict not in (Verdict.SUCCEEDED, Verdict.FAILED):
            raise CommitFailed(f"the Raft group has refused the changes of its reminder: {result}")
        if verdict is Verdict.FAILED:
            return self._hand_over(Lack(*result[1:])) if result and result[0] == "lacks" else _REST
        if result is not None:
            self._report(reference, started, *result[1:])
        return 0.0

    async def _fire_held(self, actor_class: ActorClass, reference: AddressableReference, row: str) -> None:
        engine, text, now = self._engine, self._group.table.get(row), self._now()
        stored = self._load(actor_class, reference, row)
        if isinstance(stored, Lack):
            return
        before = with_corrected_reminders(stored, now)
        due = due_reminder(before, now)
        if due is None or is_transactional(actor_class, due[1].method):
            return
        name, reminder = due
        begun = after_failed_reminder(before, name, _UNFINISHED, now)
        text = await self._swap(row, text, self._writes(actor_class, row, stored, begun))
        if not self._is_leader():
            return
        step = Step(engine, self._group.table.get, may_wait=True)
        failure: InvocationFailure | None = refusal(f"its method was cancelled after {self._timeout:g} s")
        with anyio.move_on_after(self._timeout):
            fired = before.with_reminder(name, reminder.fired(now))
            failure = await step.fire(actor_class, reference, begun, fired, reminder)
        writes: Mapping[str, str | None] = {}
        try:
            writes = step.writes()
        except Mismatch as error:
            failure = refusal(f"nothing was saved: {error}")
        if failure is not None:
            writes = self._writes(actor_class, row, begun, after_failed_reminder(before, name, failure, self._now()))
        try:
            await self._swap(row, text, writes)
        except Conflict:
            failure = refusal("nothing was saved, because a repair or another leader has changed the actor")
        self._report(
            reference, now, name, reminder.method, reminder.due, None if failure is None else failure.description
        )

    def _writes(self, actor_class: ActorClass, row: str, before: Document, after: Document) -> dict[str, str | None]:
        return self._engine.documents.writes(row, before, after, actor_class.definition, self._group.table.get)

    async def _swap(self, row: str, text: str | None, writes: Mapping[str, str | None]) -> str | None:
        """Replace an actor's rows if its record has ``text``, and return the new text."""
        async with self._requests:
            await self._store.swap({row: version_of(text)}, writes)
        return writes[row]

    def _report(
        self, reference: AddressableReference, started: int, name: str, method: str, due: int, failure: str | None
    ) -> None:
        late, seconds = max(started - due, 0) / 1_000, max(self._now() - started, 0) / 1_000
        emit_reminder(reference, name, method, late, seconds, failed=failure is not None)
        if failure is not None:
            _log.warning(
                "reminder %r of %s failed, retrying: %s", name, reference, failure, extra={"actor": str(reference)}
            )
