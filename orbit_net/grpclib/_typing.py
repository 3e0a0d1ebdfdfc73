"""Re-exports grpclib's protocols for annotations."""

from grpclib._typing import IServable

from orbit_net.grpclib._forwarding import other_names

__all__ = ["IServable"]
__getattr__ = other_names(__name__)
