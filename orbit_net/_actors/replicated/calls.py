"""Takes a call on any voter, and submits it to the group until it has an outcome or its time is over."""

from __future__ import annotations

from contextlib import contextmanager, nullcontext
from itertools import count
from math import inf
from typing import TYPE_CHECKING, Any, Final, NamedTuple, cast

import anyio

from orbit_net._actors.classes.header import LANES
from orbit_net._actors.replicated.holds import Line
from orbit_net._actors.replicated.keys import CallKeys
from orbit_net._actors.replicated.large_results import LargeResults
from orbit_net._actors.replicated.protocol import (
    NOT_KEPT,
    CallRequest,
    Failed,
    Held,
    Lack,
    Lane,
    decode_outcome,
    key_field,
)
from orbit_net._actors.replicated.rows import LANE, RECORD
from orbit_net._actors.state.ids import id_of
from orbit_net._actors.state.store import MAX_ID
from orbit_net._base.aio.backend import current_backend
from orbit_net._transports.common.replication import Verdict
from orbit_net._transports.raft.forwarding.core import ResentTooOften
from orbit_net._transports.streams.failure import refusal
from orbit_net._transports.streams.reply_to import DEADLOCK, SAVE_FAILED, SAVE_IN_DOUBT, SETTLED
from orbit_net.errors import NotLeader, OutcomeUnknown, Overloaded, ProposalDropped, RaftError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping
    from contextlib import AbstractContextManager

    from orbit_net._actors.classes.actor_class import ActorClass
    from orbit_net._actors.classes.header import Header
    from orbit_net._actors.replicated.holds import Holds
    from orbit_net._actors.replicated.voters import VoterCode
    from orbit_net._transports.common.replication import Outcome
    from orbit_net._transports.group.client import SystemClient
    from orbit_net._transports.group.view import TableView
    from orbit_net._transports.raft.applying.waiters import PendingRequest
    from orbit_net.model import AddressableReference, InvocationFailure

_PAUSE: Final = 0.05
"""Seconds before a call is submitted again that the leader has not run."""
_POLL: Final = 1.0
"""Seconds after which the first call of a line is sent again, although the held actor has not changed.

A hold ends without a write if its leader is replaced, or if that write fails.
"""
_SHORT_ID: Final = MAX_ID // 16
"""Characters of a type and a key that certainly fit an ID, although each may need twelve there."""
_RESENDS: Final = 1
"""Further leaders that get a call after the term of one has ended. Its method may be what blocks them."""
_REUSED: Final = "the idempotency key was already used with another method or other arguments"
_EVALUATED: Final = Verdict.SUCCEEDED, Verdict.FAILED, Verdict.REPEATED
_HELD: Final = "a reminder of an actor that it needs is still running"
_CYCLE: Final = "deadlock: the call needs an actor whose reminder is waiting for this one"
_BLOCKING: Final = (
    "nothing was saved, and the call is not sent again: two Raft leaders have stopped responding while they had it. "
    "Its method, or that of a concurrent call, may block the event loop: see their logs"
)


class _Obstacle(NamedTuple):
    """The reason why an attempt has not run, although a later one may."""

    reason: str


_STARTING: Final = _Obstacle("the Raft leader is starting")
_LACKING: Final = _Obstacle("the Raft leader lacks the code for it")


def _lane_of(header: Header, reference: AddressableReference) -> Lane:
    """Return the lane of a call that a proxy retries."""
    if header.derived:  # all nested calls of a turn on an OrbitNode have the sequence number of that turn's own call
        row = f"{LANE}{header.slot} {id_of(reference)}"
    else:
        row = f"{LANE}{header.caller}/{header.sequence % LANES}"
    return Lane(row, header.sequence, header.repeated, header.derived)


def _may_be_too_long(reference: AddressableReference, field: Any) -> bool:
    """Return False for nearly every actor, whose ID then certainly fits. ``field`` is its key in a request."""
    return len(reference.addressable_type) + len(str(field)) > _SHORT_ID


class Call:
    """One call, which must have an outcome by ``deadline``.

    Attributes:
        arguments: Their JSON.
        patience: The seconds for which it waits for a leader that can run it, and again for that leader's response.
        waiter: The row of the actor whose reminder makes it.
        number: Its place among the member's calls.
        member: The member among whose calls of the actor it keeps its order, or empty.
        attempt: Its request, while that is with the group.
    """

    __slots__ = (
        "arguments",
        "attempt",
        "deadline",
        "header",
        "member",
        "method",
        "number",
        "patience",
        "reference",
        "waiter",
    )

    number: int
    member: str

    def __init__(
        self,
        reference: AddressableReference,
        method: str,
        arguments: str,
        header: Header,
        deadline: float,
        patience: float = inf,
        waiter: str = "",
    ) -> None:
        self.reference = reference
        self.method = method
        self.arguments = arguments
        self.header = header
        self.deadline = deadline
        self.patience = patience
        self.waiter = waiter
        self.attempt: PendingRequest | None = None

    def while_held(self) -> AbstractContextManager[None]:
        """Return the block in which it waits for held actors."""
        return nullcontext()

    def not_run(self, obstacle: str) -> Overloaded:
        """Return the error of a call that has certainly not run."""
        return Overloaded(f"{self.reference}.{self.method} timed out and was not run: {obstacle}")


class Calls:
    """The calls that the member of ``group`` with ``view`` takes. Its ``classes`` need not be the leader's.

    The usual call has its result after one attempt, and needs no task: :meth:`begin` submits it, and
    :meth:`take_result` ends it. Any other goes on in :meth:`resume`.
    """

    def __init__(
        self, view: TableView, group: SystemClient, classes: Mapping[str, ActorClass], voters: VoterCode, holds: Holds
    ) -> None:
        self._name = view.node.node_id.key
        self._view = view
        self._group = group
        self._keys = CallKeys(classes, voters)
        self._voters = voters
        self._holds = holds
        self._reentrant = {(kind, method) for kind, each in classes.items() for method in each.reentrant}
        self._numbers = count()
        self._was_usable = False
        self._lines: dict[AddressableReference | str, Line] = {}
        """By reference, the calls of an actor that is held, or whose leader is starting. By a held row, the others."""
        self._large_results = LargeResults()
        view.node.system.large_entry_listeners.append(self._large_results.note)

    def begin(self, call: Call, since: float, wake: Callable[[], None] | None = None) -> PendingRequest | None:
        """Give a call its place in the order. Submit it if it need not wait, and return that attempt.

        Its patience counts from the time ``since``.
        """
        reference = call.reference
        call.number = next(self._numbers)
        # A reminder's call and a re-entrant one must not wait behind others, which may be waiting for that reminder.
        if call.waiter or (self._reentrant and (reference.addressable_type, call.method) in self._reentrant):
            call.member = ""
        else:
            call.member = self._name
            if self._lines and reference in self._lines:
                return None
        if not self._was_usable:
            self._was_usable = self._group.is_usable
        field = key_field(reference)
        if not self._was_usable or _may_be_too_long(reference, field):
            return None
        try:
            return self._start(call, field, False, min(call.deadline, since + call.patience), wake)
        except (Overloaded, RaftError):  # resume() meets the same obstacle, and reports it
            return None

    def take_result(self, call: Call) -> str | None:
        """End a call whose attempt has been woken with a result, and return that. Otherwise return None."""
        attempt = call.attempt
        if attempt is None or attempt.result is None:
            return None
        verdict, result, _ = attempt.result
        if type(result) is not str or verdict not in _EVALUATED:
            return None
        call.attempt = None
        self._group.forwarder.release(attempt)
        return result

    def abandon(self, call: Call) -> None:
        """Give up a call's attempt, if it has one. It is not sent any more, but may have been."""
        attempt = call.attempt
        if attempt is not None:
            call.attempt = None
            self._group.forwarder.release(attempt)

    async def resume(self, call: Call) -> str | InvocationFailure:
        """Return the result as JSON, or the failure, of a call that has no attempt, or one that has been woken.

        Raises :class:`Overloaded` if it has not run, and :class:`OutcomeUnknown` if it may have.
        """
        if call.attempt is None and call.member and call.reference in self._lines:
            return await self._run_after_holds(call, None)
        result = await self._submit(call)
        if isinstance(result, Held):
            return await self._run_after_holds(call, result)
        return result

    async def _run_after_holds(self, call: Call, held: Held | None) -> str | InvocationFailure:
        """Run a call that was turned away, or else one that follows such calls of its actor."""
        reference = call.reference
        own_row = RECORD + id_of(reference)
        with call.while_held():
            while True:
                row = own_row if held is None else held.row
                if call.waiter and self._holds.leads_to(row, call.waiter):
                    return refusal(_CYCLE, DEADLOCK)
                # The held actor's own calls keep their order, in a line that its later calls join.
                name = reference if call.member and row == own_row else row
                with self._holds.waiting(call.waiter, row), self._place_in(name, call.number) as line:
                    line.is_blocked |= held is not None
                    result = await self._wait_in(line, call, row)
                if result is None:
                    result = await self._submit(call)
                if not isinstance(result, Held):
                    return result
                held = result

    @contextmanager
    def _place_in(self, name: AddressableReference | str, number: int) -> Iterator[Line]:
        line = self._lines.setdefault(name, Line())
        line.enter(number)
        try:
            yield line
        finally:
            line.leave(number)
            if not line.numbers:
                del self._lines[name]

    async def _wait_in(self, line: Line, call: Call, row: str) -> str | InvocationFailure | Held | None:
        """Wait until ``row`` is released. Return None if an earlier call has found that, or else this one's outcome."""
        text = self._view.table.get(row)
        # The calls that were turned away together with this one must enter the line first.
        pause = _PAUSE if line.is_blocked else 0.0
        while True:
            with anyio.CancelScope(deadline=call.deadline) as waiting:
                if pause == _POLL:
                    await self._view.wait_for_change(row, text, _POLL)
                else:
                    await anyio.sleep(pause)
                await line.wait_first(call.number)
            if waiting.cancelled_caught or anyio.current_time() >= call.deadline:
                raise call.not_run(_HELD)
            if not line.is_blocked:
                return None
            # A hold ends shortly after its last write, so the attempt that such a write has woken may come too early.
            has_changed = self._view.table.get(row) != text
            text = self._view.table.get(row)
            result = await self._submit(call, row)
            if not (isinstance(result, Held) and result.row == row):
                line.is_blocked = False
                return result
            pause = _PAUSE if has_changed else _POLL

    def _start(
        self, call: Call, field: Any, resumes: str | bool, send_by: float, wake: Callable[[], None] | None
    ) -> PendingRequest:
        """Make an attempt. Without a leader it waits in the member's queue, which keeps the order of the calls."""
        reference = call.reference
        header = call.header
        request = CallRequest(
            "call",
            reference.addressable_type,
            field,
            call.method,
            call.arguments,
            header.tags,
            _lane_of(header, reference) if header.slot else None,
            call.member,
            resumes,
            bool(call.waiter) and not header.key,
        )
        key = self._keys.key_of(reference, call.method, call.arguments, header) if header.key else None
        deadline = min(call.deadline, send_by + call.patience)
        attempt = call.attempt = self._group.start(request.encoded(), key, deadline, send_by, _RESENDS, wake)
        return attempt

    async def _outcome(self, call: Call, resumes: str | bool, send_by: float) -> Outcome:
        """Return the outcome of a call's attempt that has been woken, or else of a new one."""
        attempt = call.attempt
        if attempt is not None:
            call.attempt = None
            return cast("Outcome", self._group.forwarder.end(attempt))
        if not self._was_usable:
            await self._group.wait_usable(max(0.0, send_by - anyio.current_time()))
        attempt = self._start(call, key_field(call.reference), resumes, send_by, None)
        call.attempt = None
        return cast("Outcome", await self._group.forwarder.wait(attempt))

    async def _submit(self, call: Call, resumes: str | bool = False) -> str | InvocationFailure | Held:
        """Submit a call until a leader runs it or turns it away."""
        reference = call.reference
        if _may_be_too_long(reference, key_field(reference)) and len(id_of(reference)) > MAX_ID:
            return refusal(f"the actor's type and key exceed {MAX_ID:,} characters, with their escapes")
        now = current_backend().clock
        # A client with further nodes had better try one of them than wait for this node's leader.
        send_by = min(call.deadline, now() + call.patience)
        if call.attempt is not None:
            send_by = min(send_by, call.attempt.send_by)
        result = await self._attempt(call, resumes, send_by)
        while isinstance(result, _Obstacle):
            if now() + _PAUSE >= send_by:
                raise call.not_run(result.reason)
            # A call that lacks code must not delay its actor's others, and one that resumes is first in its line.
            if result is _STARTING and call.member and not resumes:
                result = await self._repeat_in_line(call, send_by)
            else:
                await anyio.sleep(_PAUSE)
                result = await self._attempt(call, resumes, send_by)
        return result

    async def _repeat_in_line(self, call: Call, send_by: float) -> str | InvocationFailure | Held | _Obstacle:
        """Repeat a call that a starting leader has turned away, after the earlier calls of its actor."""
        with self._place_in(call.reference, call.number) as line:
            line.is_blocked = True
            with anyio.CancelScope(deadline=send_by) as waiting:
                await anyio.sleep(_PAUSE)
                await line.wait_first(call.number)
            if waiting.cancelled_caught:
                return _STARTING
            if line.is_blocked:
                # If this attempt is turned away too, it blocks the line again before the next call runs.
                line.is_blocked = False
                return await self._attempt(call, False, send_by)
        return await self._attempt(call, False, send_by)

    async def _attempt(
        self, call: Call, resumes: str | bool, send_by: float
    ) -> str | InvocationFailure | Held | _Obstacle:
        """Submit a call once. :class:`OutcomeUnknown` passes: only the caller's lane or key makes a repetition safe."""
        try:
            outcome = await self._outcome(call, resumes, send_by)
        except OutcomeUnknown:
            raise
        except ResentTooOften:
            return refusal(_BLOCKING, SAVE_FAILED)
        except (NotLeader, ProposalDropped) as error:
            return _Obstacle(str(error))
        except RaftError as error:  # the node has stopped
            raise Overloaded(f"{call.reference}.{call.method} was not run: {error}") from error
        return self._result_of(outcome)

    def _result_of(self, committed: Outcome) -> str | InvocationFailure | Held | _Obstacle:
        if committed.verdict is Verdict.KEY_REUSED:
            return refusal(_REUSED, SETTLED)
        if committed.verdict not in _EVALUATED:
            return refusal(f"nothing was saved: {committed.result}", SAVE_FAILED)
        if isinstance(committed.result, str):  # hot path
            return committed.result
        outcome = decode_outcome(committed.result)
        match outcome:
            case Held():
                return outcome
            case Failed() if outcome.description == NOT_KEPT:
                return self._large_results.find(outcome.classes) or refusal(NOT_KEPT, SAVE_IN_DOUBT)
            case Failed():
                return refusal(outcome.description, outcome.platform, outcome.classes)
            case Lack() if reason := self._voters.why_nowhere(outcome):
                return refusal(reason)
            case Lack():
                return _LACKING
        return _STARTING
