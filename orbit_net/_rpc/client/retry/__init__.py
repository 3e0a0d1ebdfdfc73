"""The one retry layer: calls that are sent again after a failure, and calls that are sent again before one."""

from orbit_net._rpc.client.retry.hedge_tally import HedgeTally
from orbit_net._rpc.client.retry.throttle import Throttle

__all__ = ["HedgeTally", "Throttle"]
