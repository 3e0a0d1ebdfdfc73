"""The API of grpclib on top of orbit_net: existing code only changes its imports (docs/migration/grpclib.md).

Value types are grpclib's own. Channels and servers are orbit_net's under grpclib's names, so they run on
asyncio and on trio. Code that grpclib's plugin has generated goes on importing grpclib, and works with both.
"""

from grpclib import GRPCError, Status

__all__ = ["GRPCError", "Status"]
