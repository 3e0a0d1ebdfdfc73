"""Runs the calls that arrive on one stream, in one task. Only a call that needs a second attempt gets its own."""

from __future__ import annotations

from collections import deque
from contextvars import copy_context
from math import inf
from typing import TYPE_CHECKING, Final

from orbit_net._actors.classes.header import NO_HEADER, read_header
from orbit_net._actors.replicated.calls import Call
from orbit_net._actors.replicated.driving import in_context
from orbit_net._base.aio.backend import LoneSignal, current_backend
from orbit_net._base.observe.topics import observed
from orbit_net._transports.common.model.message import DurableInvocation
from orbit_net._transports.streams.arguments import unwrapped
from orbit_net._transports.streams.connection_service import start_report
from orbit_net._transports.streams.failure import failure_of, refusal
from orbit_net._transports.streams.reply_to import LOST, TIMED_OUT
from orbit_net._transports.streams.settings import LinkSettings
from orbit_net.errors import InvocationFailed, OutcomeUnknown, Overloaded
from orbit_net.model import Failure, InvocationValue

if TYPE_CHECKING:
    from collections.abc import Callable
    from contextlib import AbstractContextManager

    from orbit_net._actors.replicated.calls import Calls
    from orbit_net._base.observe.topics import Audience
    from orbit_net._transports.raft.node import RaftNode
    from orbit_net._transports.streams.inbound_request import Received
    from orbit_net._transports.streams.wire_message import WireMessage
    from orbit_net.model import Content, Invocation, NodeId

_TIMEOUT: Final = LinkSettings().timeout
_PATIENCE: Final = 2.5
"""Longest election timeouts for which a node waits for its leader, if the client can then try another node."""
_LATE: Final = Failure("the caller's deadline expired before the method started")
_IN_TRANSACTION: Final = refusal("an actor in a Raft group cannot join the transaction of an OrbitNode's actor")


class _Report:
    """The events of one call. They have a ``context`` of their own, in which observers continue the call's trace."""

    __slots__ = ("_report", "context")

    def __init__(self, audience: Audience, invocation: Invocation, received: Received) -> None:
        self.context = copy_context()
        self._report = self.context.run(start_report, audience, invocation, is_link=received.session.is_link)

    def end(self, content: Content | None) -> None:
        self.context.run(self._report.end, "value" if isinstance(content, InvocationValue) else "failure")


class _StreamCall(Call):
    """The call of the request ``received``. ``on_wake`` gets it once its first attempt has an outcome or times out."""

    __slots__ = ("on_wake", "received", "report")

    received: Received
    report: _Report | None
    on_wake: Callable[[_StreamCall], None]

    def wake(self) -> None:
        self.on_wake(self)

    def while_held(self) -> AbstractContextManager[None]:
        return self.received.session.parking()


class StreamCalls:
    """Submits the invocations of one stream to ``calls``, in their order. ``start`` starts a task of that stream."""

    def __init__(self, node: RaftNode, calls: Calls, start: Callable[..., None]) -> None:
        self._node = node
        self._calls = calls
        self._start = start
        self._patience = _PATIENCE * node.config.election_timeout[1]
        backend = current_backend()
        self._now = backend.clock
        self._work = LoneSignal(backend.new_wakeup)
        self._is_running = False
        self._arrived: deque[tuple[Invocation, Received]] = deque()
        self._submitted: dict[_StreamCall, float] = {}
        """The calls whose first attempts are with the group, and when each began."""
        self._woken: deque[_StreamCall] = deque()
        self._unstarted: deque[_StreamCall] = deque()
        """The calls whose own tasks have not started yet."""

    def add(self, message: WireMessage, invocation: Invocation, received: Received) -> None:
        """Queue an invocation."""
        self._arrived.append((invocation, received))
        self._work.set()
        if not self._is_running:
            self._is_running = True
            self._start(self._run)

    async def _run(self) -> None:
        try:
            while True:
                if self._woken:
                    self._end_woken()
                while self._arrived and not self._unstarted:  # or a call could overtake one that is about to wait
                    self._begin(*self._arrived.popleft())
                if not self._woken:
                    await self._work.wait()
        finally:  # the stream has ended
            calls = [*self._woken, *self._submitted, *self._unstarted]
            self._woken.clear()
            self._submitted.clear()
            self._unstarted.clear()
            for call in calls:
                self._calls.abandon(call)
                _answer(call.received, call.report, None, None)

    def _begin(self, invocation: Invocation, received: Received) -> None:
        if received.is_withdrawn:
            received.answer(None)
            return
        audience = observed.actors
        report = None if audience is None else _Report(audience, invocation, received)
        now = self._now()
        call = self._call_of(invocation, received, now)
        if not isinstance(call, _StreamCall):
            _answer(received, report, call, self._node.get_leader())
            return
        call.received = received
        call.report = report
        call.on_wake = self._note_wake
        self._submitted[call] = now
        # While the group stalls, the calls lose their patience together, and the client retries them in their order.
        # Otherwise a later one could still be waiting when a leader appears, and overtake the retry of an earlier one.
        since = next(iter(self._submitted.values()))
        if report is None:
            attempt = self._calls.begin(call, since, call.wake)
        else:
            attempt = report.context.run(self._calls.begin, call, since, call.wake)
        if attempt is None:
            del self._submitted[call]
            self._resume_soon(call)

    def _call_of(self, invocation: Invocation, received: Received, now: float) -> _StreamCall | Content:
        """Return the call of an invocation, or else the response to one that must not run."""
        header = NO_HEADER
        try:
            if isinstance(invocation, DurableInvocation) and invocation.header:
                header = read_header(invocation.header)
            if invocation.wrapped:
                invocation = unwrapped(invocation)
        except ValueError as error:
            return refusal(f"invalid header of the invocation: {error}")
        except InvocationFailed as error:
            return failure_of("the invocation", error)
        if header.transaction:
            return _IN_TRANSACTION
        if now >= received.until:
            return _LATE
        # Only a proxy has lanes. Orbit-RS and the command line send a call once.
        patience = self._patience if header.slot else inf
        deadline = now + _TIMEOUT if received.until == inf else received.until
        return _StreamCall(invocation.reference, invocation.method, invocation.arguments, header, deadline, patience)

    def _note_wake(self, call: _StreamCall) -> None:
        """Queue a call, once. This runs inside a turn of Raft, which no response must delay."""
        if call in self._submitted:
            del self._submitted[call]
            self._woken.append(call)
            self._work.set()

    def _end_woken(self) -> None:
        leader = self._node.get_leader()  # a client then sends its calls there
        while self._woken:
            call = self._woken.popleft()
            if call.report is None:
                result = self._calls.take_result(call)
            else:
                result = call.report.context.run(self._calls.take_result, call)
            if result is None:
                self._resume_soon(call)
            else:
                _answer(call.received, call.report, InvocationValue(result), leader)

    def _resume_soon(self, call: _StreamCall) -> None:
        self._unstarted.append(call)
        self._start(self._resume_oldest)

    async def _resume_oldest(self) -> None:
        """Keep the order of the calls, since trio starts tasks in any order."""
        if not self._unstarted:  # the stream has ended
            return
        call = self._unstarted.popleft()
        if self._arrived:
            self._work.set()
        content: Content | None = None
        try:
            if call.report is None:
                content = await self._response(call)
            else:
                content = await in_context(call.report.context, self._response(call))
        finally:
            _answer(call.received, call.report, content, self._node.get_leader())

    async def _response(self, call: _StreamCall) -> Content:
        try:
            result = await self._calls.resume(call)
        except Overloaded as error:
            return Failure(str(error))
        except OutcomeUnknown as error:
            return refusal(f"the call may have been applied: {error}", LOST if call.header.slot else TIMED_OUT)
        return InvocationValue(result) if isinstance(result, str) else result


def _answer(received: Received, report: _Report | None, content: Content | None, source: NodeId | None) -> None:
    received.answer(content, source)
    if report is not None:
        report.end(content)
