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
    from orbit_net._rpc.client.call_context import CallContext
    from orbit_net._rpc.client.pool.connection_pool import ConnectionPool
    from orbit_net._rpc.client.pool.endpoint import Endpoint, Member
    from orbit_net._rpc.http2.metadata import MetadataLike


Request = TypeVar("Request")
Reply = TypeVar("Reply")

_OK: Final = Status.OK
_UNANSWERED: Final = frozenset({Status.UNAVAILABLE, Status.DEADLINE_EXCEEDED})
"""The statuses that count as circuit breaker failures. Any other shows that the endpoint is responding."""


class _PooledCall:
    """The watcher of one pooled call. It picks the connection, and updates the counters and the circuit breaker.

    ``tally`` is that of its channel, and ``meter`` counts its bytes. Until the call starts, its channel is the one that
    created it.
    """

    __slots__ = ("_began", "_endpoint", "_member", "_pool", "_streaming", "_ticket", "meter", "tally")

    def __init__(self, pool: ConnectionPool, endpoint: Endpoint, member: Member, *, streaming: bool) -> None:
        self._pool = pool
        self._endpoint = endpoint
        self._member = member
        self._streaming = streaming
        self.tally = member.tally
        self.meter = ByteCount()
        self._began: float | None = None
        self._ticket: int | None = None

    def context(self) -> CallContext:
        """Return the context of the call's channel."""
        return self._member.channel.context

    def begun(self) -> Failure | None:
        """Pick a connection and count the call, or reject it if the pool is closed or the circuit is open."""
        if self._pool.closed:
            return Failure(Status.UNAVAILABLE, "the connection pool is closed")
        endpoint = self._endpoint = self._pool.endpoint(self._endpoint.name)  # it may have been evicted
        now = endpoint.context.clock()
        if endpoint.breaker is not None:
            self._ticket = endpoint.begin(now)
            if self._ticket is None:
                return Failure(
                    Status.UNAVAILABLE, f"the circuit breaker for {endpoint.name} is open after repeated failures"
                )
        # Picked and counted together: calls that are created before any of them starts must see each other's load.
        member = self._member = endpoint.take()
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

        The connection is picked when the call starts. The pool's ``request_timeout`` limits each attempt of a call with
        a unary response. While the endpoint's circuit breaker is open, the call fails with UNAVAILABLE when it starts.
        Raises :class:`NetworkError` if the pool is closed.
        """
        endpoint = self._pool.endpoint(self.target)
        endpoint.ready()
        member = endpoint.members[-1]
        watcher = _PooledCall(self._pool, endpoint, member, streaming=cardinality._value_[1])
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
        stream._call.picked_context = watcher.context  # noqa: SLF001 - not part of the stream's public API
        return stream

    def __repr__(self) -> str:
        return f"<PooledConnection {without_credentials(self.target)} of {self._pool!r}>"
