"""Runs the forwarding core of a Raft node: waits for its calls, and passes its requests to the transport.

``RaftConfig.forward`` affects only its own node. Every leader serves its voters and learners, under the same
authentication as for other messages.

What ``propose`` does on a follower:

- The connection breaks, or the leader fails or changes: the call continues. If this node cannot tell whether the
  command was committed, ``OutcomeUnknown``.
- The timeout expires: ``NotLeader`` if no leader can have the command, otherwise ``OutcomeUnknown``.
- ``max_bytes`` or ``max_uncommitted`` is exceeded here or on the leader, or 4,096 calls wait to be sent:
  ``ProposalDropped``.
- This node was removed, or the leader rejects its credentials: ``NotLeader`` with the reason. A command in flight may
  get ``OutcomeUnknown``.
- The leader runs Orbit-RS: ``NotLeader`` with the reason.
- The transport is not a ``GrpcRaftTransport``, or has no address for the leader: ``NotLeader`` with the reason.

A read is repeated until its timeout. It fails at once only if too many calls wait, if this node was removed or
rejected, or if the leader or the transport cannot forward. If you override the transport's ``send``, it does not see
forwarded requests.
"""

from __future__ import annotations

import os
from math import inf
from typing import TYPE_CHECKING, Any, Final

from anyio.lowlevel import checkpoint

from orbit_net._base.observe.topics import observed
from orbit_net._transports.common.model.frozen import builder
from orbit_net._transports.raft.applying.waiters import Applied, PendingRequest
from orbit_net._transports.raft.forwarding.core import ForwardingCore
from orbit_net._transports.raft.running.node_stats import ReportedWaiter
from orbit_net.errors import NotLeader

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._transports.common.feature_settings import RaftConfig
    from orbit_net._transports.raft.forwarding.intake import ForwardIntake
    from orbit_net._transports.raft.forwarding.messages import ForwardRequest, ForwardResponse
    from orbit_net._transports.raft.forwarding.reachability import LeaderReachability
    from orbit_net._transports.raft.running.driver import Driver

_new_applied: Final = builder(Applied)


class Forwarder:
    """Proposes and reads through the current leader, which may be this node.

    A transport that can reach another leader has the private method ``_forward_to_leader(request, forwarder)``. It
    reports to :meth:`receive` and :meth:`link_failed`.
    """

    def __init__(
        self,
        driver: Driver,
        intake: ForwardIntake,
        reachability: LeaderReachability,
        transport: object,
        config: RaftConfig,
        election_remedy: Callable[[], str],
    ) -> None:
        self._driver = driver
        self._intake = intake
        self._reachability = reachability
        self._election_remedy = election_remedy
        self._transport_name = type(transport).__name__
        self._send: Callable[[ForwardRequest, Forwarder], None] | None = getattr(transport, "_forward_to_leader", None)
        # Not from the node's Random: with a fixed seed, a restarted node would get the responses of its last run.
        session = int.from_bytes(os.urandom(8))
        self._core = ForwardingCore(driver.core, config, session)
        driver.waiters.forwarded = self._core  # a cycle: it reads the driver's log, and learns what that applies
        self._is_flush_due = False

    async def propose(self, command: bytes, timeout: float) -> Applied:
        """Return once ``command`` is applied on this node."""
        call = self.start(command, self._driver.timers.now() + timeout)
        result = await self.wait(call)
        return _new_applied(call.index, result)

    def start(
        self,
        command: bytes,
        deadline: float,
        send_by: float = inf,
        resends: float = inf,
        wake: Callable[[], None] | None = None,
    ) -> PendingRequest:
        """Queue a command or a part. It fails at ``send_by`` without a leader, or after ``resends`` further terms.

        One of :meth:`wait`, :meth:`end` and :meth:`release` must follow. With ``wake``, it cannot be the first.
        """
        driver = self._driver
        if driver.stopped:
            driver.check_running()
        if observed.raft is None:
            call = PendingRequest(wake)
        else:
            call = ReportedWaiter(driver.core.id, driver.timers.now, wake)
        call.send_by = send_by
        call.resends = resends
        self._core.propose(call, command)
        self._send_soon(call, deadline)
        return call

    async def read_index(self, timeout: float) -> int:
        """Return the leader's read index once it is applied on this node."""
        driver, call = self._driver, PendingRequest()
        deadline = driver.timers.now() + timeout
        self._core.read(call)
        self._send_soon(call, deadline)
        index: int = await self.wait(call, is_read=True)
        # A follower may have begun to restore a snapshot since. That takes one step in each iteration of the loop.
        while driver.is_restoring and not driver.stopped:
            if driver.timers.now() >= deadline:
                raise self._core.timeout_error(call, is_read=True)
            await checkpoint()
        driver.check_running()
        return index

    def _send_soon(self, call: PendingRequest, deadline: float) -> None:
        if not self._is_flush_due:
            self._is_flush_due = self._driver.in_next_turn(self._flush)
        call.timer = self._driver.timers.add(deadline, call)

    async def wait(self, call: PendingRequest, *, is_read: bool = False) -> Any:
        """Wait for a call, and :meth:`end` it."""
        try:
            await call.settle()
        except BaseException:
            self.release(call)
            raise
        return self.end(call, is_read=is_read)

    def end(self, call: PendingRequest, *, is_read: bool = False) -> Any:
        """Release a call that has been woken, and return its result or raise its error."""
        timeout = None if call.done else self._core.timeout_error(call, is_read=is_read)
        self.release(call)
        if timeout is not None:
            call.fail(timeout)
            del timeout  # its traceback will refer to this frame
        try:
            return call.take()
        except NotLeader as error:
            if error.leader is None:
                error.args = (f"{error}; {self._election_remedy()}",)
            raise

    def release(self, call: PendingRequest) -> None:
        """Stop tracking a call. A command that is still queued is never sent."""
        if call.timer is not None:
            self._driver.timers.cancel(call.timer)
        if not call.done:
            self._core.forget(call)
        call.note_end()

    def _flush(self) -> None:
        """Send the new calls from inside a turn, so that a leader appends its own commands in that turn."""
        self._is_flush_due = False
        now = self._driver.timers.now()
        has_time = True

        def take(response: ForwardResponse) -> None:
            nonlocal has_time
            has_time = has_time and not response.taken and (0, "") not in response.outcomes
            self._core.receive(response, now)

        while has_time and (requests := self._core.poll(now)):
            for request in requests:
                if request.target == request.sender:
                    self._intake.serve(request, take, now)
                else:
                    self._dispatch(request)

    def poll(self) -> None:
        """Send the requests that are due. Call this after each turn."""
        if self._driver.stopped:
            return
        for request in self._core.poll(self._driver.timers.now()):
            self._dispatch(request)

    def _dispatch(self, request: ForwardRequest) -> None:
        if request.target == request.sender:
            self._intake.receive(request, self._take_response)
        elif self._send is not None:
            self._send(request, self)
        else:
            reason = f"the transport {self._transport_name} cannot carry forwarded requests; use GrpcRaftTransport"
            self.link_failed(request.term, reason, is_refusal=True)

    def receive(self, response: ForwardResponse) -> None:
        """Process the response of a leader on another node."""
        self._reachability.record_success()
        self._take_response(response)

    def _take_response(self, response: ForwardResponse) -> None:
        self._core.receive(response, self._driver.timers.now())
        self.poll()

    def link_failed(self, term: int, reason: str, *, is_refusal: bool) -> None:
        """Report that the connection to the leader of ``term`` has failed, or that the leader refuses it."""
        if not is_refusal:
            self._reachability.record_failure(term)
        self._core.link_failed(term, reason, self._driver.timers.now(), is_refusal=is_refusal)
