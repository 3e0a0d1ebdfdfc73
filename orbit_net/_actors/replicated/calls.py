"""Takes a call on any voter, and submits it to the group until it has an outcome or its time is over."""

from __future__ import annotations

from contextlib import contextmanager, nullcontext
from itertools import count
from math import inf
from typing import TYPE_CHECKING, Final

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
    from orbit_net.model import AddressableReference, Invocation, InvocationFailure

_PAUSE: Final = 0.05
"""Seconds before a call is submitted again that the leader has not run."""
_POLL: Final = 1.0
"""Seconds after which the first call of a line is sent again, although the held actor has not changed.

A hold ends without a write if its leader is replaced, or if that write fails.
"""
_SHORT_ID: Final = MAX_ID // 16
"""Characters of a type and a key that certainly fit an ID, although each may need twelve there."""
_REUSED: Final = "the idempotency key was already used with another method or other arguments"
_EVALUATED: Final = Verdict.SUCCEEDED, Verdict.FAILED, Verdict.REPEATED
_HELD: Final = "a reminder of an actor that it needs is still running"
_CYCLE: Final = "deadlock: the call needs an actor whose reminder is waiting for this one"
_BLOCKING: Final = (
    "the call was not run, and is not sent again: two Raft leaders have stopped responding while they had it. Its "
    "method, or that of a concurrent call, may block the event loop: see their logs"
)


def _lane_of(header: Header, reference: AddressableReference) -> Lane | None:
    """Return the lane of a call that a proxy retries."""
    if not header.slot:
        return None
    if header.derived:  # all nested calls of a turn on an OrbitNode have the sequence number of that turn's own call
        row = f"{LANE}{header.slot} {id_of(reference)}"
    else:
        row = f"{LANE}{header.caller}/{header.sequence % LANES}"
    return Lane(row, header.sequence, header.repeated, header.derived)


class Call:
    """One call, which must have an outcome by ``deadline``.

    Attributes:
        patience: The seconds for which it waits for a leader that can run it, and again for that leader's response.
        waiter: The row of the actor whose reminder makes it.
        while_held: Returns the block in which it waits for held actors.
    """

    __slots__ = ("deadline", "header", "invocation", "patience", "waiter", "while_held")

    def __init__(
        self, invocation: Invocation, header: Header, deadline: float, patience: float = inf, waiter: str = ""
    ) -> None:
        self.invocation = invocation
        self.header = header
        self.deadline = deadline
        self.patience = patience
        self.waiter = waiter
        self.while_held: Callable[[], AbstractContextManager[None]] = nullcontext

    def not_run(self, obstacle: str) -> Overloaded:
        """Return the error of a call that has certainly not run."""
        return Overloaded(f"{self.invocation.reference}.{self.invocation.method} timed out and was not run: {obstacle}")


class Calls:
    """The calls that the member of ``group`` with ``view`` takes. Its ``classes`` need not be the leader's."""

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
        self._lines: dict[AddressableReference | str, Line] = {}
        """By reference, the calls of a held actor. By its row, the other calls that need it."""
        self._large_results = LargeResults()
        view.node.system.large_entry_listeners.append(self._large_results.note)

    async def run(self, call: Call) -> str | InvocationFailure:
        """Return a call's result as JSON, or its failure.

        Raises :class:`Overloaded` if it has not run, and :class:`OutcomeUnknown` if it may have.
        """
        reference = call.invocation.reference
        number = next(self._numbers)
        # A reminder's call and a re-entrant one must not wait behind others, which may be waiting for that reminder.
        is_reentrant = self._reentrant and (reference.addressable_type, call.invocation.method) in self._reentrant
        member = "" if call.waiter or is_reentrant else self._name
        if member and self._lines and reference in self._lines:
            return await self._run_after_holds(call, number, member, None)
        result = await self._submit(call, member)
        if isinstance(result, Held):
            return await self._run_after_holds(call, number, member, result)
        return result

    async def _run_after_holds(
        self, call: Call, number: int, member: str, held: Held | None
    ) -> str | InvocationFailure:
        """Run a call that was turned away, or else one that follows such calls of its actor."""
        reference = call.invocation.reference
        own_row = RECORD + id_of(reference)
        with call.while_held():
            while True:
                row = own_row if held is None else held.row
                if call.waiter and self._holds.leads_to(row, call.waiter):
                    return refusal(_CYCLE, DEADLOCK)
                # The held actor's own calls keep their order, in a line that its later calls join.
                name = reference if member and row == own_row else row
                with self._holds.waiting(call.waiter, row), self._place_in(name, number) as line:
                    line.is_blocked |= held is not None
                    result = await self._wait_in(line, number, call, member, row)
                if result is None:
                    result = await self._submit(call, member)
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

    async def _wait_in(
        self, line: Line, number: int, call: Call, member: str, row: str
    ) -> str | InvocationFailure | Held | None:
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
                await line.wait_first(number)
            if waiting.cancelled_caught or anyio.current_time() >= call.deadline:
                raise call.not_run(_HELD)
            if not line.is_blocked:
                return None
            # A hold ends shortly after its last write, so the attempt that such a write has woken may come too early.
            has_changed = self._view.table.get(row) != text
            text = self._view.table.get(row)
            result = await self._submit(call, member, row)
            if not (isinstance(result, Held) and result.row == row):
                line.is_blocked = False
                return result
            pause = _PAUSE if has_changed else _POLL

    async def _submit(self, call: Call, member: str, resumes: str | bool = False) -> str | InvocationFailure | Held:
        """Submit a call until a leader runs it or turns it away."""
        invocation = call.invocation
        header = call.header
        reference = invocation.reference
        field = key_field(reference)
        if len(reference.addressable_type) + len(str(field)) > _SHORT_ID and len(id_of(reference)) > MAX_ID:
            return refusal(f"the actor's type and key exceed {MAX_ID:,} characters, with their escapes")
        request = CallRequest(
            "call",
            reference.addressable_type,
            field,
            invocation.method,
            invocation.arguments,
            header.tags,
            _lane_of(header, reference),
            member,
            resumes,
            bool(call.waiter) and not header.key,
        ).encoded()
        key = self._keys.key_of(invocation, header) if header.key else None
        now = current_backend().clock
        # A client with further nodes had better try one of them than wait for this node's leader.
        send_by = min(call.deadline, now() + call.patience)
        deadline = min(call.deadline, send_by + call.patience)
        while True:
            try:
                if not self._group.is_usable:
                    await self._group.wait_usable(max(0.0, send_by - now()))
                outcome = await self._group.submit(request, key, deadline - now(), send_by, resends=1)
            except OutcomeUnknown:  # it may have run, so only the caller's lane or key makes a repetition safe
                raise
            except ResentTooOften:
                return refusal(_BLOCKING, SAVE_FAILED)
            except (NotLeader, ProposalDropped) as error:
                obstacle = str(error)
            except RaftError as error:  # the node has stopped
                raise Overloaded(f"{reference}.{invocation.method} was not run: {error}") from error
            else:
                result = self._result_of(outcome)
                if result is not None:
                    return result
                obstacle = "the Raft leader is starting, or lacks the code for it"
            if now() + _PAUSE >= send_by:
                raise call.not_run(obstacle)
            await anyio.sleep(_PAUSE)

    def _result_of(self, committed: Outcome) -> str | InvocationFailure | Held | None:
        """Return None if another leader may run the call."""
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
        return None
