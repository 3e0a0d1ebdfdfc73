"""gRPC server reflection, which describes a server's services and messages to tools such as grpcurl."""

from orbit_net._rpc.services.reflection.service import Reflection

__all__ = ["Reflection"]
