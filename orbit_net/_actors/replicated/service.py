"""Serves the group's actors on the invocation stream, to clients and to Orbit-RS."""

from __future__ import annotations

from collections import deque
from math import inf
from typing import TYPE_CHECKING, Any, Final

from orbit_net._actors.classes.header import NO_HEADER, read_header
from orbit_net._actors.replicated.callback import CallbackService
from orbit_net._actors.replicated.calls import Call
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
    from collections.abc import Callable, Collection

    from orbit_net._actors.replicated.calls import Calls
    from orbit_net._transports.raft.node import RaftNode
    from orbit_net._transports.streams.connection_service import Start
    from orbit_net._transports.streams.inbound_request import Received
    from orbit_net._transports.streams.wire_message import WireMessage
    from orbit_net.model import Content, Invocation
    from orbit_net.security import ClusterSecurity

_TIMEOUT: Final = LinkSettings().timeout
_PATIENCE: Final = 2.5
"""Longest election timeouts for which a node waits for its leader, if the client can then try another node."""


class ActorService(CallbackService):
    """Submits the invocations of ``types`` to the group of ``node``. Others go to ``invoke``, if there is one."""

    def __init__(
        self, node: RaftNode, calls: Calls, types: Collection[str], invoke: Any, security: ClusterSecurity | None
    ) -> None:
        super().__init__(node, invoke, security)
        self._calls = calls
        self._types = types
        self._has_callback = invoke is not None
        self._runs_users_code = self._has_callback

    def _is_class(self, actor_type: str) -> bool:
        return actor_type in self._types or not self._has_callback or super()._is_class(actor_type)

    def _class_starter(self, start: Callable[..., None]) -> Start:
        unstarted: deque[tuple[Invocation, Received]] = deque()

        def start_invocation(message: WireMessage, invocation: Invocation, received: Received) -> None:
            unstarted.append((invocation, received))
            start(self._run_oldest, unstarted)

        return start_invocation

    async def _run_oldest(self, unstarted: deque[tuple[Invocation, Received]]) -> None:
        """Keep the order of a stream's invocations, since trio starts tasks in any order."""
        invocation, received = unstarted.popleft()
        if received.is_withdrawn:
            received.answer(None)
            return
        audience = observed.actors
        report = None
        if audience is not None:
            report = start_report(audience, invocation, is_link=received.session.is_link)
        content: Content | None = None
        try:
            content = await self._response(invocation, received)
        finally:
            received.answer(content, self._raft.get_leader())  # a client then sends this actor's calls there
            if report is not None:
                report.end("value" if isinstance(content, InvocationValue) else "failure")

    async def _response(self, invocation: Invocation, received: Received) -> Content:
        try:
            header = NO_HEADER
            if isinstance(invocation, DurableInvocation) and invocation.header:
                header = read_header(invocation.header)
            if invocation.wrapped:
                invocation = unwrapped(invocation)
        except ValueError as error:
            return refusal(f"invalid header of the invocation: {error}")
        except InvocationFailed as error:
            return failure_of("the invocation", error)
        if header.transaction:
            return refusal("an actor in a Raft group cannot join the transaction of an OrbitNode's actor")
        now = received.session.now()
        if now >= received.until:
            return Failure("the caller's deadline expired before the method started")
        is_retried = bool(header.slot)  # only a proxy has lanes; Orbit-RS and the command line send a call once
        patience = _PATIENCE * self._raft.config.election_timeout[1] if is_retried else inf
        deadline = now + _TIMEOUT if received.until == inf else received.until
        call = Call(invocation, header, deadline, patience)
        call.while_held = received.session.parking
        try:
            result = await self._calls.run(call)
        except Overloaded as error:
            return Failure(str(error))
        except OutcomeUnknown as error:
            platform = LOST if is_retried else TIMED_OUT
            return refusal(f"the call may have been applied: {error}", platform)
        if isinstance(result, str):
            return InvocationValue(result)
        return result
