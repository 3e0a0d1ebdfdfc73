"""gRPC status codes."""

from grpclib.const import Status

__all__ = ["Status"]
