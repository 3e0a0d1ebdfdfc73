"""Resolves a channel's load balancing settings into the policy and options that take effect."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from orbit_net._rpc.client.balancer.pick_first import PickFirst

if TYPE_CHECKING:
    from orbit_net._rpc.client.balancer.config import Balancing, WeightedRoundRobin
    from orbit_net._rpc.client.config.service_config import ServiceConfig
    from orbit_net._rpc.client.settings import ChannelSettings

CONNECTION_CAP: Final = 10
"""Default cap on the connections per subchannel that a service config may request (gRFC A105)."""


def connection_limit(settings: ChannelSettings, config: ServiceConfig) -> int:
    """Return the number of connections that each subchannel may open."""
    own, requested = settings.max_connections_per_subchannel, config.max_connections_per_subchannel
    return own if requested is None else min(requested, max(own, CONNECTION_CAP))


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The balancing policy, and the service name for health checks (gRFC A17).

    ``health_check`` is "" for the whole server, and None to disable checking. Pick first never checks.
    ``max_connections`` is the limit per subchannel. It is not compared, because changing it keeps the backends.
    """

    balancing: Balancing = field(default_factory=PickFirst)
    health_check: str | None = None
    max_connections: int = field(default=1, compare=False)

    @property
    def weighted(self) -> WeightedRoundRobin | None:
        """The weighted round robin settings if load reports are in use, else None."""
        # Imported lazily: single-server channels never read this property.
        from orbit_net._rpc.client.balancer.config import WeightedRoundRobin, picking_policy  # noqa: PLC0415

        settings = picking_policy(self.balancing)
        return settings if isinstance(settings, WeightedRoundRobin) and settings.reports else None
