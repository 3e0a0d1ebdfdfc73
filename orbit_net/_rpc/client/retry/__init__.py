"""Retries and hedging (gRFC A6)."""

from orbit_net._rpc.client.retry.budget import HedgingStats, Throttle

__all__ = ["HedgingStats", "Throttle"]
