"""The channel-like handle that a connection pool returns for an endpoint."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, TypeVar

from orbit_net._base.actor_methods import ACTOR_METHODS
from orbit_net._base.aio.failing_loops import count_failure
from orbit_net._base.public import set_module
from orbit_net._base.validation import shown
from orbit_net._rpc.client.betterproto_compat import CallMaker
from orbit_net._rpc.client.lifecycle import Call
from orbit_net._rpc.client.pool.breaker import BreakerState
from orbit_net._rpc.client.pool.traffic import ByteCount
from orbit_net._rpc.http2.non_grpc_body import http_fault
from orbit_net._rpc.transport.sockets.redaction import without_credentials
from orbit_net._rpc.transport.stream import Failure
from orbit_net.errors import NetworkError
from orbit_net.status import Status

if TYPE_CHECKING:
    from grpclib.const import Cardinality
    from grpclib.metadata import Deadline

    from orbit_net._base.validation import Timeout
    from orbit_net._rpc.client.call import ClientStream
    from orbit_net._rpc.client.pool.connection_pool import ConnectionPool
    from orbit_net._rpc.client.pool.endpoint import Endpoint, Member
    from orbit_net._rpc.client.retry.budget import ChannelRetries
    from orbit_net._rpc.client.stream import AttemptStream
    from orbit_net._rpc.client.transport import PendingCall
    from orbit_net._rpc.http2.metadata import MetadataLike
    from orbit_net._rpc.transport.timers import Timer
    from orbit_net.errors import OrbitError


Request = TypeVar("Request")
Reply = TypeVar("Reply")

_OK: Final = Status.OK
_UNANSWERED: Final = frozenset({Status.UNAVAILABLE, Status.DEADLINE_EXCEEDED})
"""The statuses that count as circuit breaker failures. Any other shows that the endpoint is responding."""


class PooledCall:
    """The watcher and the transport of one pooled call. It updates the counters and the circuit breaker.

    The call is counted on ``member``: the one that created it until it starts, and then that of its latest attempt.
    ``tally`` is that member's, and ``meter`` counts the call's bytes.
    """

    __slots__ = (
        "_began",
        "_check",
        "_endpoint",
        "_error",
        "_hedged",
        "_is_for_actor",
        "_is_held",
        "_pinned",
        "_pool",
        "_rejection",
        "_request_stream",
        "_response_stream",
        "_starved",
        "_submitted_at",
        "_ticket",
        "_was_delayed",
        "member",
        "meter",
        "repeats",
        "tally",
    )

    def __init__(
        self, pool: ConnectionPool, endpoint: Endpoint, member: Member, method: str, cardinality: Cardinality
    ) -> None:
        self._pool = pool
        self._endpoint = endpoint
        self.member = member
        self._request_stream, self._response_stream = cardinality._value_
        self.tally = member.tally
        self.meter = ByteCount()
        self.repeats = False
        """Whether the caller has chosen the retries, which then apply to any method."""
        self._began: float | None = None
        self._ticket: int | None = None
        self._pinned: tuple[Member, ...] = ()
        self._hedged = False
        self._starved = False
        """Whether the latest attempt timed out in the queue, which says nothing about the server."""
        self._is_held = False
        """Whether the call has started, but still needs a ticket of the half-open circuit."""
        self._was_delayed = False
        """Whether it has spent a part of its timeout behind other probes."""
        self._rejection: str | None = None
        self._is_for_actor = method.startswith(ACTOR_METHODS)
        """Whether a timeout may be one actor's fault. It then counts only if the node fails a check halfway to it."""
        self._submitted_at = 0.0
        self._check: Timer | None = None

    # --- the transport ---------------------------------------------------------------------------

    @property
    def retries(self) -> ChannelRetries:
        """The retry state of the call's channel."""
        return self.member.channel.retries

    @property
    def last_error(self) -> OrbitError | None:
        """The last connection error of the call's channel."""
        return self.member.channel.transport.last_error

    def may_repeat(self, method: str) -> bool:
        """Return whether the call may have another attempt after one that may have run."""
        return self.repeats or self._endpoint.is_repeatable(method)

    def submit(self, call: PendingCall) -> None:
        """Start an attempt on the call's connection if that has a free stream and no call waits, else queue it."""
        endpoint, self._starved = self._endpoint, False
        if self._is_held:
            if self._rejection is None:
                endpoint.probe_queue.add(self, call)
            else:  # a further hedged attempt
                self.reject(call, self._rejection)
            return
        if self._is_for_actor and self._ticket is not None:
            self._schedule_check(call)
        if (self._response_stream or self._request_stream) and self._ticket is not None:
            assert endpoint.breaker is not None
            if endpoint.breaker.state is BreakerState.HALF_OPEN:
                endpoint.probes[self] = call
        if endpoint.queue.waiting or not self.member.streams.offer(call):
            endpoint.queue.add(self, call)

    def withdraw(self, call: PendingCall) -> None:
        """Remove an attempt from the queue, if it is there."""
        if self._is_held:
            self._endpoint.probe_queue.withdraw(call)
        else:
            self._endpoint.queue.withdraw(call)

    def _report_timeout(self, call: PendingCall) -> str | None:
        """Return what ``call``, which has timed out, was waiting for. A shortage of streams is also logged."""
        if self._is_held:
            return f"the call was waiting for a probe of the half-open circuit breaker for {self._endpoint.name}"
        shortage = self._endpoint.queue.report_timeout(call)
        self._starved = shortage is not None
        return shortage or self._endpoint.queue.report_connecting(call)

    def move(self, member: Member, attempt: PendingCall) -> None:
        """Count the call on ``member``, which gets ``attempt``, instead of on the previous one."""
        old = self.member
        if member is old:
            return
        self._hedged = self._hedged or bool(attempt.tried)
        self._pinned += (old,)
        old.pins += 1
        old.active -= 1
        old.tally.started -= 1
        self.member, self.tally = member, member.tally
        member.active += 1
        member.tally.begun(self._endpoint.context.clock())

    def _unpin(self) -> None:
        for member in self._pinned:
            member.pins -= 1
        self._pinned = ()

    # --- the circuit breaker ---------------------------------------------------------------------

    def admit(self, call: PendingCall, ticket: int) -> None:
        """Start an attempt that has waited for ``ticket``."""
        assert self._endpoint.breaker is not None
        self._ticket = ticket
        self._is_held = False
        self._was_delayed = not self._endpoint.breaker.is_first_probe
        self.submit(call)

    def reject(self, call: PendingCall, reason: str) -> None:
        """Fail an attempt that has waited for a ticket. As for a call that is rejected at its start, that is final."""
        self._rejection = reason
        if isinstance(call, Call):
            call.finish(Failure(Status.UNAVAILABLE, reason, urgent=True))
        else:
            call.refuse(NetworkError(reason))

    def _schedule_check(self, call: PendingCall) -> None:
        timers = self._endpoint.context.timers
        if self._check is not None:
            timers.cancel(self._check)
        now = self._submitted_at = timers.now()
        if isinstance(call, Call) and (deadline := call.attempt_deadline) is not None:
            self._check = timers.add((now + deadline) / 2, self)

    def expire(self) -> None:
        """Check the peer, unless it has sent something during this attempt. Called by the timer."""
        if not self._endpoint.liveness.has_input_since(self._submitted_at):
            self._endpoint.liveness.check()

    @property
    def _is_only_actor_slow(self) -> bool:
        """Whether this call, which has timed out, is for an actor whose node still responds."""
        if not self._is_for_actor:
            return False
        liveness = self._endpoint.liveness
        # The check that was due halfway is left out if another has just been answered.
        return liveness.has_input_since(self._submitted_at) or (self._check is not None and liveness.is_responsive)

    def note_error(self, method: str, message: str | None) -> None:
        """Keep what the circuit breaker's warning says about this call. It precedes each :meth:`ended` without OK."""
        self._error = method, message

    def _judge_failure(self, ticket: int, status: Status | None, now: float) -> None:
        """Report a call that did not end with OK to the circuit breaker."""
        breaker = self._endpoint.breaker
        assert breaker is not None
        is_timeout = status is Status.DEADLINE_EXCEEDED
        if status is None or status is Status.CANCELLED or self._starved or (is_timeout and self._was_delayed):
            breaker.abandoned(ticket)
        elif status not in _UNANSWERED or (is_timeout and self._is_only_actor_slow):
            breaker.succeeded(ticket)
        else:
            cause = str(self.last_error or f"a call ended with {status.name}")
            method, message = self._error
            has_detail = message and self.last_error is None
            detail = f" ({method}: {shown(message)})" if has_detail else f" ({method})"
            self._endpoint.failed(ticket, now, cause, detail=detail, is_timeout=is_timeout)

    def check_response(self, stream: AttemptStream | None) -> None:
        """Count a streaming call as a success for the circuit breaker if the server has responded. Idempotent.

        Its status may come hours later, and is then ignored. A unary call is judged by its status.
        """
        if not (self._response_stream or self._request_stream) or stream is None or stream.headers is None:
            return
        if not self._hedged:
            self._unpin()  # the call is committed to its present connection
        # The error page of a proxy does not show that the server is up.
        if self._ticket is not None and http_fault(stream.headers) is None:
            endpoint, ticket, self._ticket = self._endpoint, self._ticket, None
            assert endpoint.breaker is not None
            endpoint.probes.pop(self, None)
            endpoint.breaker.succeeded(ticket)
            if endpoint.probe_queue.waiting:
                endpoint.probe_queue.serve()

    # --- the watcher -----------------------------------------------------------------------------

    def begun(self) -> Failure | None:
        """Pick a connection and count the call, or reject it if the pool is closed or the circuit is open."""
        if self._pool.closed:
            return Failure(Status.UNAVAILABLE, "the connection pool is closed")
        endpoint = self._endpoint = self._pool.endpoint(self._endpoint.name)  # it may have been evicted
        now = endpoint.context.clock()
        if endpoint.breaker is not None:
            self._ticket = endpoint.begin(now)
            if self._ticket is None:
                if not endpoint.probe_queue.accepts(now, is_for_actor=self._is_for_actor):
                    endpoint.count_rejection(now)
                    return Failure(Status.UNAVAILABLE, endpoint.rejection)
                self._is_held = True
        # Picked and counted together: calls that are created before any of them starts must see each other's load.
        member = self.member = endpoint.take(is_stream=self._request_stream or self._response_stream)
        member.active += 1
        self.tally = member.tally
        self._began = now
        for tally in (self.tally, endpoint.tally, endpoint.context.tally):
            tally.begun(now)
        return None

    def ended(self, status: Status | None) -> None:
        """Count the call's result. None and CANCELLED mean that the caller abandoned it."""
        if self._began is None:
            return
        endpoint, member = self._endpoint, self.member
        now = endpoint.context.clock()
        member.active -= 1
        if self._pinned:
            self._unpin()
        if endpoint.probes:
            endpoint.probes.pop(self, None)
        if self._check is not None:
            endpoint.context.timers.cancel(self._check)
        # An abandoned call is neither a server error nor a latency sample.
        ok = status is _OK
        left = not ok and status in (None, Status.CANCELLED)
        seconds = None if left or self._response_stream or self._rejection else now - self._began
        for tally in (self.tally, endpoint.tally, endpoint.context.tally):
            tally.ended(status, now, seconds)
        endpoint.traffic.count(self.meter, now, failed=not (ok or left))
        if endpoint.breaker is not None and self._ticket is not None:
            ticket, self._ticket = self._ticket, None
            if ok:
                endpoint.breaker.succeeded(ticket)
            else:
                self._judge_failure(ticket, status, now)
            if endpoint.probe_queue.waiting:
                endpoint.probe_queue.serve()


@set_module("orbit_net.client")
class PooledConnection(CallMaker):
    """A connection pool's handle for one endpoint. Pass it to a stub in place of a channel."""

    def __init__(self, pool: ConnectionPool, endpoint: str) -> None:
        self._pool = pool
        self.target = endpoint

    def request(
        self,
        name: str,
        cardinality: Cardinality,
        request_type: type[Request],
        reply_type: type[Reply],
        *,
        timeout: Timeout = None,
        deadline: Deadline | None = None,
        metadata: MetadataLike | None = None,
        **options: Any,
    ) -> ClientStream[Request, Reply]:
        """Create a call on a pooled connection, like :meth:`Channel.request <orbit_net.client.Channel.request>`.

        Each attempt takes the first free stream on any connection to the endpoint. The pool's ``request_timeout``
        limits each attempt of a call with a unary response. While the endpoint's circuit breaker is open, the call
        fails with UNAVAILABLE when it starts, and while it is half-open, the call may wait for its turn. A call that
        may have run is repeated only if its method is safe to repeat, or with ``retry=True`` or a policy. Raises
        :class:`NetworkError` if the pool is closed.
        """
        try:
            endpoint = self._pool.endpoint(self.target)
        except NetworkError as error:
            if not count_failure():
                raise
            # A loop of failures needs a checkpoint, so the call raises the error when it is awaited.
            unopened = self._pool._context.make_channel(self.target)  # noqa: SLF001 - not public
            failed = unopened.request(name, cardinality, request_type, reply_type)
            failed.fail_by(error)
            return failed
        if not endpoint.members:
            endpoint.open()
        member = endpoint.members[-1]
        watcher = PooledCall(self._pool, endpoint, member, name, cardinality)
        if options:
            watcher.repeats = options.get("retry") is not None
        stream = member.channel.request(
            name,
            cardinality,
            request_type,
            reply_type,
            timeout=timeout,
            deadline=deadline,
            metadata=metadata,
            watcher=watcher,
            **options,
        )
        stream._call.pooled = watcher  # noqa: SLF001 - not part of the stream's public API
        return stream

    def __repr__(self) -> str:
        return f"<PooledConnection {without_credentials(self.target)} of {self._pool!r}>"
