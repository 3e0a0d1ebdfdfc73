"""The status of a shed call, and the services whose calls are never queued or shed.

The exempt services are ``grpc.health.v1.Health``, both versions of ``ServerReflection``, ``grpc.channelz.v1.Channelz``,
``xds.service.orca.v3.OpenRcaService``, and orbit_net's own services in ``orbit.*`` and ``etcdserverpb``. A service that
a program defines in those protobuf packages is not exempt.

Load control treats other calls as follows:

- Different timeouts: The server detects overload from missed deadlines, and does so separately for each group of calls.
  A group is the calls of one method whose timeouts are within a factor of about two. So clients with short timeouts do
  not cause the shedding of calls with long timeouts.
- Handlers that compute after an await: Their starts are spaced by the time that the method's recent calls have
  computed. A call waits for its start even if the loop is idle meanwhile. Calls of other methods overtake the waiting
  calls, even on the same connection. Some calls still resume together.
- Streaming methods: Under overload, a streaming call waits for its start or is shed, as a unary call is. Once it has
  started, it is not shed, and its timeout is no sign of overload. If most load is in streams, set a fixed
  ``ConcurrencyLimit``.
- Handler threads: An executor's queue is FIFO, so connections do not take turns in it.
- Order on trio: trio may start calls that arrive together in their order of arrival or in reverse, whether or not they
  have waited in a queue.
- A status details codec with its own format: A shed call has no ``RetryInfo``.

Shedding ends when the queue of calls that wait to start is empty. For a queue that calls join after their start, such
as an actor's mailbox, it ends one call timeout later. If a fixed number of callers keeps the queue filled, it ends
within about ten call timeouts, provided that their latency is below half of their timeout.

With ``ConcurrencyLimit()``, a backend that slows suddenly gets no limit. A call without a deadline counts as late after
1 s plus three times the usual latency, and can then be refused too.

Calls also expire in an actor's mailbox when one save or nested call stalls, as under packet loss. Unless the event loop
is busy or the mailbox is shedding, they do not count as shed, and ``status`` and the log report
``calls expired waiting for their actors`` instead.
"""

from __future__ import annotations

from datetime import timedelta
from functools import lru_cache
from typing import TYPE_CHECKING, Final

from grpclib.const import Status

from orbit_net._rpc.http2.metadata import OVERLOADED

if TYPE_CHECKING:
    from collections.abc import Set as AbstractSet

    from orbit_net._rpc.http2.header_block import HeaderBlock

SHED: Final = "the server is overloaded: the call was not executed, and is safe to retry"
"""The status message of a call that was shed."""

SHED_STATUSES: Final = (Status.RESOURCE_EXHAUSTED, Status.UNAVAILABLE)

_RETRY_DELAY: Final = timedelta(seconds=1)
"""The delay in ``RetryInfo``. It is the least that HTTP's ``Retry-After`` can express."""

ESSENTIAL_SERVICES: Final[AbstractSet[str]] = frozenset(
    {
        "etcdserverpb.Auth",
        "etcdserverpb.Cluster",
        "etcdserverpb.KV",
        "etcdserverpb.Lease",
        "etcdserverpb.Maintenance",
        "etcdserverpb.Watch",
        "grpc.channelz.v1.Channelz",
        "grpc.health.v1.Health",
        "grpc.reflection.v1.ServerReflection",
        "grpc.reflection.v1alpha.ServerReflection",
        "orbit.consensus.RaftConsensus",
        "orbit.embedded.ClaimService",
        "orbit.node.HomesService",
        "orbit.node.OperatorService",
        "orbit.node.StateService",
        "orbit.shared.ConnectionService",
        "orbit.shared.HealthService",
        "orbit.shared.MembershipService",
        "orbit.transactions.TransactionExchange",
        "orbit.transactions.TransactionService",
        "xds.service.orca.v3.OpenRcaService",
    }
)
"""The standard and built-in services. Names are exact, because an application may use the same protobuf packages."""


def is_essential(path: str) -> bool:
    """Return whether a gRPC method keeps the system alive or shows its state, so that it is never queued or shed."""
    service = path[1:].partition("/")[0]
    return service in ESSENTIAL_SERVICES


def was_refused(trailers: HeaderBlock | None) -> bool:
    """Return whether the server has refused a call because of overload or a fixed limit, before its handler ran.

    The status message is no proof: a handler that has done its work can pass on the error of a call of its own.
    """
    return trailers is not None and trailers.get(OVERLOADED) is not None


def reports_overload(trailers: HeaderBlock | None) -> bool:
    """Return whether a call that has ended with these trailers was shed."""
    return trailers is not None and trailers.get(OVERLOADED) == b"1"


@lru_cache(maxsize=64)
def retry_details(status: Status, message: str) -> bytes:
    """Return the serialized ``google.rpc.Status`` of a shed call, whose ``RetryInfo`` marks it as retryable."""
    from orbit_net._rpc.details import StatusDetailsCodec  # noqa: PLC0415 - loads the google.rpc messages
    from orbit_net.proto.google.rpc import RetryInfo  # noqa: PLC0415

    return StatusDetailsCodec().encode(status, message, RetryInfo(retry_delay=_RETRY_DELAY))
