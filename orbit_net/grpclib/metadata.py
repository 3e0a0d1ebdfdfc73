"""Re-exports grpclib's ``Deadline``."""

from grpclib.metadata import Deadline

from orbit_net.grpclib._forwarding import other_names

__all__ = ["Deadline"]
__getattr__ = other_names(__name__)
