"""What a channel does with the addresses of its target."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from orbit_net._rpc.client.balancer.pick_first import PickFirst

if TYPE_CHECKING:
    from orbit_net._rpc.client.balancer.config import Balancing, WeightedRoundRobin


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """What a channel does with many backends: its policy, and the service whose health each of them is asked for.

    ``health_check`` None asks nobody; the empty name is the health of the whole server (gRFC A17). A channel whose
    policy is ``PickFirst`` does not ask.
    """

    balancing: Balancing = field(default_factory=PickFirst)
    health_check: str | None = None

    @property
    def weighted(self) -> WeightedRoundRobin | None:
        """How servers are weighed by what they report; None where they are not."""
        # Not for a channel of one server, which has no balancer to ask this.
        from orbit_net._rpc.client.balancer.config import WeightedRoundRobin, picking_policy  # noqa: PLC0415

        settings = picking_policy(self.balancing)
        return settings if isinstance(settings, WeightedRoundRobin) and settings.reports else None
