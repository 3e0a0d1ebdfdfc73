"""What observers are told of subchannels, balancers and pools. Loaded only where there are some."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._base.observe.connections import (
    BreakerMoved,
    OutlierEjected,
    OutlierReturned,
    OutlierSpared,
    PoolConnectionClosed,
    PoolConnectionOpened,
    PoolConnectionReused,
    SubchannelChanged,
    WeightsUpdated,
)
from orbit_net._base.observe.topics import observed

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._rpc.client.balancer.config import WeightedRoundRobin
    from orbit_net._rpc.client.balancer.reported_weight import ReportedWeight
    from orbit_net._rpc.client.connectivity import Connectivity
    from orbit_net._rpc.client.pool.breaker import BreakerState


def tell_state(target: str, route: str | None, before: Connectivity, after: Connectivity) -> None:
    """Tell that a subchannel has another state."""
    if observed.connections is not None:
        observed.connections.tell(SubchannelChanged(target, route or "", before.value, after.value))


def tell_breaker(target: str, before: BreakerState, after: BreakerState) -> None:
    """Tell that a circuit breaker has another state."""
    if observed.connections is not None:
        observed.connections.tell(BreakerMoved(target, before.value, after.value))


def tell_pool(target: str, *, opened: int = 0, reused: int = 0, closed: int = 0) -> None:
    """Tell how many connections to an endpoint a pool has opened, used again and closed."""
    audience = observed.connections
    if audience is not None:
        kinds = [PoolConnectionOpened] * opened + [PoolConnectionReused] * reused + [PoolConnectionClosed] * closed
        for kind in kinds:
            audience.tell(kind(target))


def tell_weights(
    target: str, reports: Sequence[ReportedWeight | None], settings: WeightedRoundRobin, now: float
) -> None:
    """Tell how the servers of a channel are weighed, by their ``reports``."""
    if observed.connections is not None:
        weights = tuple(0.0 if one is None else one.now(now, settings) for one in reports)
        stale = sum(one is not None and one.is_stale(now, settings) for one in reports)
        without = weights.count(0)
        event = WeightsUpdated(target, weights, without - stale, stale, len(weights) - without < 2)
        observed.connections.tell(event)


def tell_outlier(target: str, address: str, rule: str, spared: str | None) -> None:
    """Tell of a server that fails more than the others: whether it is ejected, or why it is ``spared``."""
    if observed.connections is not None:
        outcome = OutlierSpared(target, address, rule, spared) if spared else OutlierEjected(target, address, rule)
        observed.connections.tell(outcome)


def tell_return(target: str, address: str) -> None:
    """Tell that a server is no longer ejected."""
    if observed.connections is not None:
        observed.connections.tell(OutlierReturned(target, address))
