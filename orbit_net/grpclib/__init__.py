"""The names of grpclib, for code that was written for it: it changes its imports (docs/migration/grpclib.md).

What is a plain value or type is grpclib's own; what connects, serves and waits is ours under its names, so it runs on
asyncio and on trio. Code that grpclib's plugin has generated goes on importing grpclib, and works with both.
"""

from grpclib import GRPCError, Status

__all__ = ["GRPCError", "Status"]
