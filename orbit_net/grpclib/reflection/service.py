"""The API of ``grpclib.reflection.service``: gRPC server reflection."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Self

from orbit_net._rpc.server.descriptors import files_of_pool, service_names
from orbit_net.grpclib._forwarding import other_names
from orbit_net.reflection import Reflection

if TYPE_CHECKING:
    from collections.abc import Collection

__all__ = ["ServerReflection"]
__getattr__ = other_names(__name__)


class ServerReflection(Reflection):
    """The gRPC server reflection service (``v1`` and ``v1alpha``) with grpclib's interface."""

    @classmethod
    def extend(cls, services: Collection[Any], *, pool: Any = None) -> list[Any | Self]:
        """Return ``services`` plus a reflection service that describes them.

        ``pool`` is the google.protobuf descriptor pool to read. It defaults to the pool of the services' message
        classes.
        """
        names = [name for service in services for name in service_names(service)]
        return [*services, cls(services, files=() if pool is None else files_of_pool(pool, names))]
