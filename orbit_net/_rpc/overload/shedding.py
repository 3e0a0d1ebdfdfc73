"""The status of a shed call, and the services whose calls are never queued or shed."""

from __future__ import annotations

from datetime import timedelta
from functools import lru_cache
from typing import TYPE_CHECKING, Final

from grpclib.const import Status

if TYPE_CHECKING:
    from collections.abc import Set as AbstractSet

SHED: Final = "the server is overloaded: the call was not executed, and is safe to retry"
"""The status message. Pools of every release recognise it, and then limit their retries."""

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


@lru_cache(maxsize=64)
def retry_details(status: Status, message: str) -> bytes:
    """Return the serialized ``google.rpc.Status`` of a shed call, whose ``RetryInfo`` marks it as retryable."""
    from orbit_net._rpc.details import StatusDetailsCodec  # noqa: PLC0415 - loads the google.rpc messages
    from orbit_net.proto.google.rpc import RetryInfo  # noqa: PLC0415

    return StatusDetailsCodec().encode(status, message, RetryInfo(retry_delay=_RETRY_DELAY))
