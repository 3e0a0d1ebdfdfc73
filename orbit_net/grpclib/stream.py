"""Re-exports grpclib's base class of streams, for annotations."""

from grpclib.stream import StreamIterator

from orbit_net.grpclib._forwarding import other_names

__all__ = ["StreamIterator"]
__getattr__ = other_names(__name__)
