"""``grpclib.reflection.service``: tells tools which services there are."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Self

from orbit_net._rpc.services.reflection.sources import files_of_pool, service_names
from orbit_net.reflection import Reflection

if TYPE_CHECKING:
    from collections.abc import Collection

__all__ = ["ServerReflection"]


class ServerReflection(Reflection):
    """The service ``grpc.reflection.v1.ServerReflection``, and by its older name too."""

    @classmethod
    def extend(cls, services: Collection[Any], *, pool: Any = None) -> list[Any | Self]:
        """Return ``services`` and, behind them, the one that tells of them.

        ``pool`` is the descriptor pool of google.protobuf that knows them, where it is not that of their messages.
        """
        names = [name for service in services for name in service_names(service)]
        return [*services, cls(services, files=() if pool is None else files_of_pool(pool, names))]
