"""The API of ``grpclib.reflection``: gRPC server reflection."""

from orbit_net.grpclib.reflection.service import ServerReflection

__all__ = ["ServerReflection"]
