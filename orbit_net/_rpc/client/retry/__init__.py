"""The one retry layer: calls that are sent again after a failure, and calls that are sent again before one."""

from orbit_net._rpc.client.retry.budget import HedgingStats, Throttle

__all__ = ["HedgingStats", "Throttle"]
