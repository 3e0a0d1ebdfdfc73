"""A gRPC runtime in pure Python for asyncio and trio, and the network layer of Orbit on top of it.

Start with :class:`orbit_net.client.Channel` and :class:`orbit_net.server.Server`.
"""

from orbit_net._base.log.filter import filter_logs

__version__ = "0.15.0"

filter_logs()
