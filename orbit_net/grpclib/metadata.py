"""Re-exports grpclib's ``Deadline``."""

from grpclib.metadata import Deadline

__all__ = ["Deadline"]
