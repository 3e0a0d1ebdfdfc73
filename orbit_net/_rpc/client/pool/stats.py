"""What a pool tells of its calls: what :class:`~orbit_net.client.CallStats` has counted, at one moment."""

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
    """One connection: its times in the event loop's seconds, its calls, and their average latency in milliseconds."""

    created: float
    last_used: float
    active: int
    requests: int
    errors: int
    average_latency_ms: float


@set_module("orbit_net.client")
@dataclass(frozen=True, slots=True)
class EndpointStats:
    """One endpoint: the sums over the connections it ever had, those it has, and the state of its circuit breaker.

    ``breaker`` is None where it is switched off. ``error_rate`` is the share of the last minute's calls that failed
    though their callers were still there. ``request_sizes`` and ``response_sizes`` say how many calls had messages of
    up to so many bytes in all, as they were compressed: ``{0: 3, 1024: 90, …, inf: 0}``.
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
    """A pool at one moment: its open connections, and what it counted since it was made.

    ``average_latency_ms`` is a moving average (alpha 0.1) over the calls with one reply, retries included.
    """

    total_connections: int
    total_requests: int
    total_errors: int
    average_latency_ms: float
    endpoints: Mapping[str, EndpointStats] = field(default_factory=ReadOnlyDict)
