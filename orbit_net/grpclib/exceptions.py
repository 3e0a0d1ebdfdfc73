"""Re-exports grpclib's exceptions, from which those in :mod:`orbit_net.errors` derive."""

from grpclib.exceptions import GRPCError, ProtocolError, StreamTerminatedError

__all__ = ["GRPCError", "ProtocolError", "StreamTerminatedError"]
