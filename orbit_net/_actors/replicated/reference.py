"""A node's handles of the group's actors."""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING, Any, Final

from orbit_net._actors.classes.header import NO_HEADER, Header
from orbit_net._actors.client.reference import arguments_text
from orbit_net._actors.client.typed_ref import TypedRef
from orbit_net._actors.replicated.calls import Call
from orbit_net._actors.replicated.protocol import WOULD_REPEAT
from orbit_net._actors.replicated.rows import RECORD
from orbit_net._actors.replicated.turn import GroupTurn
from orbit_net._actors.replicated.waiting_step import WaitingStep
from orbit_net._actors.state.ids import id_of
from orbit_net._base.aio.backend import current_backend
from orbit_net._base.observe.topics import observed
from orbit_net._base.validation import timeout_of
from orbit_net._rpc.deadline import binding_deadline
from orbit_net._transports.common.model.message import new_invocation
from orbit_net._transports.common.repetition import is_repeatable, repeated_write
from orbit_net._transports.streams.chain import calling
from orbit_net._transports.streams.failure import exception_for
from orbit_net._transports.streams.invocation_report import InvocationReport
from orbit_net._transports.streams.settings import LinkSettings
from orbit_net.errors import InvocationFailed, OrbitTimeout, OutcomeUnknown, SaveInDoubt
from orbit_net.model import Invocation

if TYPE_CHECKING:
    import inspect
    from collections.abc import Awaitable, Callable, Sequence

    from orbit_net._actors.replicated.calls import Calls
    from orbit_net._base.validation import Timeout
    from orbit_net.model import NodeId

_TIMEOUT: Final = LinkSettings().timeout


class OwnSender:
    """Sends the invocations of ``engine`` and of its program. ``check_open`` raises unless it runs on this loop."""

    def __init__(self, calls: Calls, check_open: Callable[[], object], engine: object) -> None:
        self._engine = engine
        self._calls = calls
        self._check_open = check_open

    async def invoke(
        self, invocation: Invocation, *, timeout: Timeout = None, idempotent: bool = False, via: Sequence[NodeId] = ()
    ) -> str:
        """Run an invocation and return its result as JSON."""
        return await self.send(invocation, NO_HEADER, timeout)

    def send(self, invocation: Invocation, header: Header, timeout: Timeout) -> Awaitable[str]:
        """Make a call a part of the calling turn's step, or else submit it. Await its result."""
        turn = calling.get()
        if not isinstance(turn, GroupTurn):
            return self._submit(invocation, header, timeout, "")
        if isinstance(turn.step, WaitingStep):
            if turn.broken_rule:  # the handler of that error must change no other actor either
                raise turn.refuse(turn.broken_rule)
            if turn.is_atomic:
                return turn.step.begin_transaction(turn)
            if turn.over:  # a task that the reminder has left running
                return self._submit(invocation, header, timeout, "")
            return self._submit_for_reminder(turn, turn.step, invocation, header, timeout)
        if not turn.step.is_of(self._engine):
            turn.check_may_send(invocation.reference)
        if header.key:
            raise turn.refuse(
                "in a Raft group, a nested call takes no idempotency_key: give the outer call one, which covers its "
                "whole transaction, or run the class on an OrbitNode"
            )
        return turn.step.call(turn, invocation, header.tags)

    async def _submit_for_reminder(
        self, turn: GroupTurn, step: WaitingStep, invocation: Invocation, header: Header, timeout: Timeout
    ) -> str:
        try:
            return await self._submit(invocation, header, timeout, RECORD + id_of(turn.reference))
        except InvocationFailed as error:
            if error.platform != WOULD_REPEAT:
                raise
            step.would_repeat = True
            raise turn.refuse(error.reason) from None

    async def _submit(self, invocation: Invocation, header: Header, timeout: Timeout, waiter: str) -> str:
        self._check_open()
        if not header.key and is_repeatable():  # a transaction's function may run again, and would repeat the call
            raise repeated_write("call an actor")
        now = current_backend().clock
        seconds = _TIMEOUT if timeout is None else timeout_of(timeout)
        deadline = min(now() + seconds, binding_deadline() or inf)
        report = None
        if observed.actors is not None:
            report = InvocationReport(observed.actors, "server", invocation)
        result: Any = None
        try:
            result = await self._calls.run(Call(invocation, header, deadline, inf, waiter))
        except OutcomeUnknown as error:
            kind = OrbitTimeout if now() >= deadline else SaveInDoubt
            raise kind(f"{invocation.reference}.{invocation.method} may have been applied: {error}") from error
        finally:
            if report is not None:
                report.end("value" if isinstance(result, str) else "failure")
        if isinstance(result, str):
            return result
        raise exception_for(invocation, result)


class GroupRef(TypedRef):
    """A handle of an ``Actor`` of the group. Forwarding applies its calls at most once, so they need no lane."""

    __slots__ = ()
    _node: OwnSender

    def _send(self, method: str, given: Any, signature: inspect.Signature | None) -> Awaitable[str]:
        tags = ""
        if signature is not None:
            turn = calling.get()
            own_turn = turn if isinstance(turn, GroupTurn) else None
            given, tags = self._encoded(method, given, own_turn)
        invocation = new_invocation(Invocation, self.reference, method, arguments_text(method, given), signature)
        header = Header(key=self._key, tags=tags) if self._key or tags else NO_HEADER
        return self._node.send(invocation, header, self.timeout)
