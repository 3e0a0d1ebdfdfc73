"""Load-balancing metrics: weighted round robin (gRFC A78) and outlier detection (gRFC A91).

The subchannel metrics (gRFC A94), which replace those of pick-first, are in
:mod:`orbit_net.telemetry.connection_metrics`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit_net.observe import OutlierEjected, OutlierEjectionSkipped, OutlierUnejected, WeightsUpdated
from orbit_net.telemetry.instruments import counter, gauge, histogram

if TYPE_CHECKING:
    from orbit_net.observe import Event
    from orbit_net.telemetry.call_names import CallNames
    from orbit_net.telemetry.registry import Tallies

__all__ = ["INSTRUMENTS", "KINDS", "count_balancing"]

_TARGET: Final = ("grpc.target",)
_WRR: Final = "grpc.lb.wrr"
_OUTLIERS: Final = "grpc.lb.outlier_detection"

_FALLBACK: Final = counter(
    f"{_WRR}.rr_fallback", "{update}", _TARGET, "Weight updates that fell back to round robin for lack of weights"
)
_EARLY: Final = counter(
    *(f"{_WRR}.endpoint_weight_not_yet_usable", "{endpoint}", _TARGET),
    "Endpoints per weight update whose load reports are missing or in the blackout period",
)
_STALE: Final = counter(
    *(f"{_WRR}.endpoint_weight_stale", "{endpoint}", _TARGET),
    "Endpoints per weight update whose last load report has expired",
)
_WEIGHTS: Final = histogram(
    *(f"{_WRR}.endpoint_weights", "{weight}", _TARGET),
    "The weight of each endpoint at each update; 0 without one",
    (0, *(10**power * factor for power in range(7) for factor in (1, 3))),
)
_EJECTED: Final = counter(f"{_OUTLIERS}.ejections_enforced_total", "{ejection}", _TARGET, "Endpoint ejections")
_ACTIVE: Final = gauge(f"{_OUTLIERS}.ejections_active", "{ejection}", _TARGET, "Currently ejected endpoints")
_OVERFLOW: Final = counter(
    *(f"{_OUTLIERS}.ejections_overflow", "{ejection}", _TARGET),
    "Ejections skipped because of max_ejection_percent",
)
_ENFORCED: Final = {
    rule: counter(f"{_OUTLIERS}.ejections_enforced_{rule}", "{ejection}", _TARGET, f"Ejections for {why}")
    for rule, why in (("success_rate", "a low success rate"), ("failure_percentage", "a high failure percentage"))
}
_DETECTED: Final = {
    rule: counter(
        *(f"{_OUTLIERS}.ejections_detected_{rule}", "{ejection}", _TARGET),
        f"Outliers detected for {why}, whether ejected or not",
    )
    for rule, why in (("success_rate", "a low success rate"), ("failure_percentage", "a high failure percentage"))
}

INSTRUMENTS: Final = (
    *(_FALLBACK, _EARLY, _STALE, _WEIGHTS, _EJECTED, _ACTIVE, _OVERFLOW),
    *(*_ENFORCED.values(), *_DETECTED.values()),
)
KINDS: Final = (WeightsUpdated, OutlierEjected, OutlierEjectionSkipped, OutlierUnejected)


def count_balancing(event: Event, tallies: Tallies, names: CallNames) -> None:
    """Count an event of one of :data:`KINDS`."""
    match event:
        case WeightsUpdated():
            target = names.target(event.target)
            tallies.add(_FALLBACK, target, number=event.fallback)
            tallies.add(_EARLY, target, number=event.early)
            tallies.add(_STALE, target, number=event.stale)
            for weight in event.weights:
                tallies.record(_WEIGHTS, target, value=weight)
        case OutlierEjected():
            _count_outlier(event, tallies, names, ejected=True)
            tallies.add(_ACTIVE, names.target(event.target))
        case OutlierEjectionSkipped():
            _count_outlier(event, tallies, names, ejected=False)
        case OutlierUnejected():
            tallies.add(_ACTIVE, names.target(event.target), number=-1)


def _count_outlier(
    event: OutlierEjected | OutlierEjectionSkipped, tallies: Tallies, names: CallNames, *, ejected: bool
) -> None:
    target = names.target(event.target)
    # Add zeros too, so that every series exists and sums over them are not empty.
    tallies.add(_EJECTED, target, number=ejected)
    tallies.add(_OVERFLOW, target, number=isinstance(event, OutlierEjectionSkipped) and event.reason == "limit")
    for rule in _DETECTED:
        tallies.add(_DETECTED[rule], target, number=rule == event.rule)
        tallies.add(_ENFORCED[rule], target, number=ejected and rule == event.rule)
