"""A node's handles of the group's actors."""

from __future__ import annotations

from functools import cached_property
from math import inf
from typing import TYPE_CHECKING, Any, Final

from orbit_net._actors.classes.header import NO_HEADER, Header
from orbit_net._actors.client.reference import arguments_text
from orbit_net._actors.client.typed_ref import TypedRef
from orbit_net._actors.replicated.calls import Call
from orbit_net._actors.replicated.protocol import WOULD_REPEAT
from orbit_net._actors.replicated.turn import GroupTurn
from orbit_net._actors.replicated.waiting_step import WaitingStep
from orbit_net._base.aio.backend import current_backend
from orbit_net._base.observe.topics import observed
from orbit_net._base.validation import timeout_of
from orbit_net._rpc.deadline import binding_deadline, inherited_deadline
from orbit_net._transports.common.repetition import is_repeatable, repeated_write
from orbit_net._transports.streams.chain import calling
from orbit_net._transports.streams.failure import exception_for
from orbit_net._transports.streams.invocation_report import InvocationReport
from orbit_net._transports.streams.settings import LinkSettings
from orbit_net.errors import OrbitTimeout, OutcomeUnknown, SaveInDoubt
from orbit_net.model import Invocation

if TYPE_CHECKING:
    import inspect
    from collections.abc import Callable, Sequence

    from orbit_net._actors.classes.results import Passed
    from orbit_net._actors.replicated.calls import Calls
    from orbit_net._base.validation import Timeout
    from orbit_net.model import AddressableReference, InvocationFailure, NodeId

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
        reference = invocation.reference
        turn = self.turn_to_join(reference, "")
        if turn is None:
            return await self.submit(reference, invocation.method, invocation.arguments, NO_HEADER, timeout)
        result = await turn.step.call(turn, reference, invocation.method, invocation.arguments, "")
        assert isinstance(result, str)
        return result

    def turn_to_join(self, reference: AddressableReference, key: str) -> GroupTurn | None:
        """Return the running turn if a call with this idempotency key is a part of its step. Raises if it must fail."""
        turn = calling.get()
        if not isinstance(turn, GroupTurn):
            return None
        step = turn.step
        if step.may_wait:
            if turn.broken_rule:  # the handler of that error must change no other actor either
                raise turn.refuse(turn.broken_rule)
            return turn if turn.is_atomic else None
        if step.engine is not self._engine:
            turn.check_may_send(reference)
        if key:
            raise turn.refuse(
                "in a Raft group, a nested call takes no idempotency_key: give the outer call one, which covers its "
                "whole transaction, or run the class on an OrbitNode"
            )
        return turn

    async def submit(
        self, reference: AddressableReference, method: str, arguments: str, header: Header, timeout: Timeout
    ) -> str:
        """Have the group run a call that is no part of a step, and return its result as JSON."""
        self._check_open()
        if not header.key and is_repeatable():  # a transaction's function may run again, and would repeat the call
            raise repeated_write("call an actor")
        turn = calling.get()
        reminder = turn if isinstance(turn, GroupTurn) and not turn.over else None  # or else a task that it has left
        now = self._now()
        deadline = now + (_TIMEOUT if timeout is None else timeout_of(timeout))
        if inherited_deadline.get() is not None:
            deadline = min(deadline, binding_deadline() or inf)
        call = Call(reference, method, arguments, header, deadline, inf, "" if reminder is None else reminder.row)
        audience = observed.actors
        report = None if audience is None else InvocationReport(audience, "server", reference, method, [])
        calls = self._calls
        result: str | InvocationFailure | None = None
        try:
            if (attempt := calls.begin(call, now)) is not None:
                await attempt.settle()
                result = calls.take_result(call)
            if result is None:
                result = await calls.resume(call)
        except OutcomeUnknown as error:
            kind = OrbitTimeout if self._now() >= deadline else SaveInDoubt
            raise kind(f"{reference}.{method} may have been applied: {error}") from error
        finally:
            if call.attempt is not None:
                calls.abandon(call)
            if report is not None:
                report.end("value" if isinstance(result, str) else "failure")
        if isinstance(result, str):
            return result
        if reminder is not None and result.platform == WOULD_REPEAT:
            assert isinstance(reminder.step, WaitingStep)
            reminder.step.would_repeat = True
            raise reminder.refuse(result.description)
        raise exception_for(Invocation(reference, method), result)

    @cached_property
    def _now(self) -> Callable[[], float]:
        return current_backend().clock


class GroupRef(TypedRef):
    """The handle behind a node's proxy. Forwarding applies its calls at most once, so they need no lane."""

    __slots__ = ()
    _node: OwnSender

    async def carry(
        self, method: str, given: dict[str, Any] | list[Any], signature: inspect.Signature | None = None
    ) -> Any:
        """Call a method with typed arguments, as a part of the running step or through the group."""
        definition = self._definition.method(method)
        caller = calling.get()
        arguments, tags = self._encoded(definition, given, caller if isinstance(caller, GroupTurn) else None)
        reference = self.reference
        turn = None if caller is None else self._node.turn_to_join(reference, self._key)
        result: str | Passed
        if turn is None:
            header = Header(key=self._key, tags=tags) if self._key or tags else NO_HEADER
            text = arguments_text(method, arguments)
            result = await self._node.submit(reference, method, text, header, self.timeout)
            return self._result_of(definition, result)
        # Their JSON value is a new one, which text would not change, unless it has tags or parts without a type.
        needs_text = definition.takes_any or tags != definition.tags_of_untagged
        has_unknown = turn.unknown is not None and turn.unknown.keeps_unknown()
        if needs_text or has_unknown or not turn.step.runs_class(self._definition):
            arguments = arguments_text(method, arguments)
        result = await turn.step.call(turn, reference, method, arguments, tags)
        return self._result_of(definition, result)
