"""The channel-like handle that a connection pool returns for an endpoint."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, TypeVar

from orbit_net._base.public import set_module
from orbit_net._rpc.client.betterproto_compat import CallMaker
from orbit_net._rpc.client.pool.traffic import ByteCount
from orbit_net._rpc.transport.redaction import without_credentials
from orbit_net._rpc.transport.stream import Failure
from orbit_net.status import Status

if TYPE_CHECKING:
    from grpclib.const import Cardinality
    from grpclib.metadata import Deadline

    from orbit_net._base.validation import Timeout
    from orbit_net._rpc.client.call import ClientStream
    from orbit_net._rpc.client.pool.connection_pool import ConnectionPool
    from orbit_net._rpc.client.pool.endpoint import Endpoint, Member
    from orbit_net._rpc.http2.metadata import MetadataLike


Request = TypeVar("Request")
Reply = TypeVar("Reply")

_OK: Final = Status.OK
_UNANSWERED: Final = frozenset({Status.UNAVAILABLE, Status.DEADLINE_EXCEEDED})
"""The statuses that count as circuit breaker failures. Any other shows that the endpoint is responding."""


class _PooledCall:
    """The watcher of one pooled call. It updates the counters and the circuit breaker.

    ``tally`` is that of its channel, and ``meter`` counts its bytes.
    """

    __slots__ = ("_began", "_endpoint", "_member", "_streaming", "_ticket", "meter", "tally")

    def __init__(self, endpoint: Endpoint, member: Member, *, streaming: bool) -> None:
        self._endpoint = endpoint
        self._member = member
        self._streaming = streaming
        self.tally = member.tally
        self.meter = ByteCount()
        self._began: float | None = None
        self._ticket: int | None = None

    def begun(self) -> Failure | None:
        """Count the call, or reject it if the circuit is open."""
        endpoint = self._endpoint
        now = endpoint.context.clock()
        if endpoint.breaker is not None:
            self._ticket = endpoint.begin(now)
            if self._ticket is None:
                return Failure(
                    Status.UNAVAILABLE, f"the circuit breaker for {endpoint.name} is open after repeated failures"
                )
        self._began = now
        # Counted here, not in request(): a call that is never started occupies no stream.
        self._member.active += 1
        for tally in (self.tally, endpoint.tally, endpoint.context.tally):
            tally.begun(now)
        return None

    def ended(self, status: Status | None) -> None:
        """Count the call's result. None and CANCELLED mean that the caller abandoned it."""
        if self._began is None:
            return
        endpoint, member = self._endpoint, self._member
        now = endpoint.context.clock()
        member.active -= 1
        # An abandoned call is neither a server error nor a latency sample.
        ok = status is _OK
        left = not ok and status in (None, Status.CANCELLED)
        seconds = None if left or self._streaming else now - self._began
        for tally in (self.tally, endpoint.tally, endpoint.context.tally):
            tally.ended(status, now, seconds)
        endpoint.traffic.count(self.meter, now, failed=not (ok or left))
        if endpoint.breaker is not None and self._ticket is not None:
            if left:
                endpoint.breaker.abandoned(self._ticket)
            elif status in _UNANSWERED:
                endpoint.failed(self._ticket, now)
            else:
                endpoint.breaker.succeeded(self._ticket)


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

        The pool's ``request_timeout`` limits each attempt of a call with a unary response. While the endpoint's circuit
        breaker is open, the call fails with UNAVAILABLE when it starts. Raises :class:`NetworkError` if the pool is
        closed.
        """
        endpoint = self._pool.endpoint(self.target)
        member = endpoint.take()
        return member.channel.request(
            name,
            cardinality,
            request_type,
            reply_type,
            timeout=timeout,
            deadline=deadline,
            metadata=metadata,
            watcher=_PooledCall(endpoint, member, streaming=cardinality._value_[1]),
            **options,
        )

    def __repr__(self) -> str:
        return f"<PooledConnection {without_credentials(self.target)} of {self._pool!r}>"
