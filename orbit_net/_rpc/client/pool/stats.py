"""Snapshots of a connection pool's statistics."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from orbit_net._base.public import set_module
from orbit_net._base.read_only import ReadOnlyDict

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit_net._rpc.client.pool.breaker import BreakerState


@set_module("orbit_net.client")
@dataclass(frozen=True, slots=True)
class ConnectionStats:
    """Statistics of one pooled connection. ``created`` and ``last_used`` are seconds on the pool's clock."""

    created: float
    last_used: float
    active: int
    requests: int
    errors: int
    average_latency_ms: float


@set_module("orbit_net.client")
@dataclass(frozen=True, slots=True)
class EndpointStats:
    """Statistics of one endpoint of a pool. The totals include connections that have been closed.

    Attributes:
        connections: Each connection that the pool keeps, also while it is lost or cannot be established.
        breaker: The circuit breaker's state; None if it is disabled.
        error_rate: The fraction of the last minute's calls that failed, not counting cancellation as failure.
        request_sizes: A histogram of bytes sent per call, after compression, keyed by each bucket's upper bound: ``{0:
            3, 1024: 90, …, inf: 0}``.
        response_sizes: The same histogram for bytes received.
    """

    total_requests: int
    total_errors: int
    average_latency_ms: float
    connections: tuple[ConnectionStats, ...]
    breaker: BreakerState | None
    error_rate: float = 0.0
    request_sizes: Mapping[float, int] = field(default_factory=ReadOnlyDict, hash=False)
    response_sizes: Mapping[float, int] = field(default_factory=ReadOnlyDict, hash=False)


@set_module("orbit_net.client")
@dataclass(frozen=True, slots=True)
class PoolStats:
    """A snapshot of a pool's open connections, and its totals since it was created.

    Attributes:
        total_connections: The connections that are established, and new ones that have not tried to connect yet.
        total_requests: The calls that have started, including those that a circuit breaker has rejected.
        total_errors: Those of them that have failed, unless their caller cancelled them.
        average_latency_ms: A moving average (alpha 0.1) over calls with a unary response, including their retries.
            Rejected calls are left out.
    """

    total_connections: int
    total_requests: int
    total_errors: int
    average_latency_ms: float
    endpoints: Mapping[str, EndpointStats] = field(default_factory=ReadOnlyDict)
