"""A connection pool for many endpoints, with circuit breakers and statistics."""

from orbit_net._rpc.client.pool.breaker import BreakerPolicy, BreakerState
from orbit_net._rpc.client.pool.config import TransportConfig
from orbit_net._rpc.client.pool.stats import ConnectionStats, EndpointStats, PoolStats

__all__ = ["BreakerPolicy", "BreakerState", "ConnectionStats", "EndpointStats", "PoolStats", "TransportConfig"]
