"""Server reflection: a server tells tools such as grpcurl which services it has, and what their messages look like."""

from orbit_net._rpc.services.reflection.service import Reflection

__all__ = ["Reflection"]

__path__: list[str] = []  # so that Python looks for moved submodules
