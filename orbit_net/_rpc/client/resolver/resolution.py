"""The interface of gRPC name resolvers, and the endpoints that they return."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Protocol

from orbit_net._base.public import set_module
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from orbit_net._rpc.client.config.service_config import ServiceConfig
    from orbit_net._rpc.transport.sockets.address import Address


@set_module("orbit_net.client")
@dataclass(frozen=True, slots=True, kw_only=True)
class ResolvedEndpoint:
    """One server, reachable at one or more addresses.

    Args:
        addresses: The server's addresses; at least one.
        weight: A positive weight, for weighted round robin and ring hash.
        server_name: The name that its certificate must match. Defaults to the address's host.
        hash_key: Its identity on a hash ring, so that it keeps its keys if its address changes (gRFC A76). Defaults to
            the first address.
    """

    addresses: tuple[Address, ...]
    weight: float = 1.0
    server_name: str | None = None
    hash_key: str | None = None

    def __post_init__(self) -> None:
        object.__setattr__(self, "addresses", tuple(self.addresses))
        if not self.addresses:
            raise ConfigurationError("ResolvedEndpoint.addresses is empty; an endpoint needs at least one address")
        weight: Any = self.weight
        if isinstance(weight, bool) or not isinstance(weight, (int, float)) or not 0 < weight < math.inf:
            raise ConfigurationError(f"ResolvedEndpoint.weight is {weight!r}; it must be a number above 0")

    @property
    def name(self) -> str:
        """The endpoint's name in logs and errors: its first address."""
        return str(self.addresses[0])


@set_module("orbit_net.client")
@dataclass(frozen=True, slots=True, kw_only=True)
class Resolution:
    """A resolver's result: all current endpoints, and optionally a service config that replaces the channel's."""

    endpoints: tuple[ResolvedEndpoint, ...]
    service_config: ServiceConfig | None = None

    def __post_init__(self) -> None:
        object.__setattr__(self, "endpoints", tuple(self.endpoints))


@set_module("orbit_net.client")
class Resolver(Protocol):
    """The interface of name resolvers, which find the endpoints of one target.

    If a resolver raises, it is retried with backoff. Calls that have no backend meanwhile fail with UNAVAILABLE, unless
    they are wait-for-ready. An :class:`RpcError` keeps its status, except that codes reserved for applications become
    INTERNAL (gRFC A54).

    A resolver may also have a method ``watch(changed)``. It then calls ``changed()`` whenever the result of
    :meth:`resolve` changes, and ``watch`` returns a function that stops this.
    """

    @property
    def authority(self) -> str:
        """The value of the ``:authority`` header."""

    async def resolve(self) -> Resolution:
        """Return the current endpoints. May be cancelled, and is never called concurrently."""
