"""Re-exports grpclib's ``Status``, ``Cardinality`` and ``Handler``."""

from grpclib.const import Cardinality, Handler, Status

__all__ = ["Cardinality", "Handler", "Status"]
