"""Client-side load balancing."""

from typing import TYPE_CHECKING

from orbit_net._base.lazy import lazy_exports

if TYPE_CHECKING:
    from orbit_net._rpc.client.balancer.config import (
        Balancing,
        FailurePercentage,
        LeastRequest,
        OutlierDetection,
        PickFirst,
        RingHash,
        RoundRobin,
        SuccessRate,
        WeightedRoundRobin,
    )
else:
    __getattr__, __dir__ = lazy_exports(
        __name__,
        {
            "orbit_net._rpc.client.balancer.config": [
                "Balancing",
                "FailurePercentage",
                "LeastRequest",
                "OutlierDetection",
                "PickFirst",
                "RingHash",
                "RoundRobin",
                "SuccessRate",
                "WeightedRoundRobin",
            ],
        },
    )

__all__ = [
    "Balancing",
    "FailurePercentage",
    "LeastRequest",
    "OutlierDetection",
    "PickFirst",
    "RingHash",
    "RoundRobin",
    "SuccessRate",
    "WeightedRoundRobin",
]
