"""Resolves a channel's load balancing settings into the policy and options that take effect."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from orbit_net._rpc.client.balancer.pick_first import PickFirst

if TYPE_CHECKING:
    from orbit_net._rpc.client.balancer.config import Balancing, WeightedRoundRobin


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The balancing policy, and the service name for health checks (gRFC A17).

    ``health_check`` is "" for the whole server, and None to disable checking. Pick first never checks.
    """

    balancing: Balancing = field(default_factory=PickFirst)
    health_check: str | None = None

    @property
    def weighted(self) -> WeightedRoundRobin | None:
        """The weighted round robin settings if load reports are in use, else None."""
        # Imported lazily: single-server channels never read this property.
        from orbit_net._rpc.client.balancer.config import WeightedRoundRobin, picking_policy  # noqa: PLC0415

        settings = picking_policy(self.balancing)
        return settings if isinstance(settings, WeightedRoundRobin) and settings.reports else None
