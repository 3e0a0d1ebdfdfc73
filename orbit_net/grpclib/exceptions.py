"""Re-exports grpclib's exceptions, from which those in :mod:`orbit_net.errors` derive."""

from grpclib.exceptions import GRPCError, ProtocolError, StreamTerminatedError

from orbit_net.grpclib._forwarding import other_names

__all__ = ["GRPCError", "ProtocolError", "StreamTerminatedError"]
__getattr__ = other_names(__name__)
