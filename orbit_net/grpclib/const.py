"""Re-exports grpclib's ``Status``, ``Cardinality`` and ``Handler``."""

from grpclib.const import Cardinality, Handler, Status

from orbit_net.grpclib._forwarding import other_names

__all__ = ["Cardinality", "Handler", "Status"]
__getattr__ = other_names(__name__)
