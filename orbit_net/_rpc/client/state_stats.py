"""Observer events of subchannels, balancers and pools. Imported only if there are observers."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._base.observe.connections import (
    BreakerStateChanged,
    OutlierEjected,
    OutlierEjectionSkipped,
    OutlierUnejected,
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


def emit_state(target: str, route: str | None, before: Connectivity, after: Connectivity) -> None:
    """Emit a subchannel's state change."""
    if observed.connections is not None:
        observed.connections.tell(SubchannelChanged(target, route or "", before.value, after.value))


def emit_breaker(target: str, before: BreakerState, after: BreakerState) -> None:
    """Emit a circuit breaker's state change."""
    if observed.connections is not None:
        observed.connections.tell(BreakerStateChanged(target, before.value, after.value))


def emit_pool(target: str, *, opened: int = 0, reused: int = 0, closed: int = 0) -> None:
    """Emit an event for each pooled connection that was opened, reused or closed."""
    audience = observed.connections
    if audience is not None:
        kinds = [PoolConnectionOpened] * opened + [PoolConnectionReused] * reused + [PoolConnectionClosed] * closed
        for kind in kinds:
            audience.tell(kind(target))


def emit_weights(
    target: str, reports: Sequence[ReportedWeight | None], settings: WeightedRoundRobin, now: float
) -> None:
    """Emit the backend weights computed from the load ``reports``."""
    if observed.connections is not None:
        weights = tuple(0.0 if one is None else one.now(now, settings) for one in reports)
        stale = sum(one is not None and one.is_stale(now, settings) for one in reports)
        without = weights.count(0)
        event = WeightsUpdated(target, weights, without - stale, stale, len(weights) - without < 2)
        observed.connections.tell(event)


def emit_outlier(target: str, address: str, rule: str, spared: str | None) -> None:
    """Emit that an outlier was ejected or, with the reason in ``spared``, that its ejection was skipped."""
    if observed.connections is not None:
        outcome = (
            OutlierEjectionSkipped(target, address, rule, spared) if spared else OutlierEjected(target, address, rule)
        )
        observed.connections.tell(outcome)


def emit_unejected(target: str, address: str) -> None:
    """Emit that a backend's ejection has ended."""
    if observed.connections is not None:
        observed.connections.tell(OutlierUnejected(target, address))
