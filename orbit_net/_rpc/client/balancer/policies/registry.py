"""Construction of a load balancing policy from its settings."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._rpc.client.balancer.config import (
    LeastRequest,
    OutlierDetection,
    PickFirst,
    RingHash,
    WeightedRoundRobin,
)
from orbit_net._rpc.client.balancer.policies.least_request import LeastRequestPolicy
from orbit_net._rpc.client.balancer.policies.pick_first import PickFirstPolicy
from orbit_net._rpc.client.balancer.policies.ring_hash import RingHashPolicy
from orbit_net._rpc.client.balancer.policies.round_robin import RoundRobinPolicy
from orbit_net._rpc.client.balancer.policies.weighted_round_robin import WeightedRoundRobinPolicy

if TYPE_CHECKING:
    from random import Random

    from orbit_net._rpc.client.balancer.config import Balancing
    from orbit_net._rpc.client.balancer.policies.policy import CandidateT, Policy


def policy_for(balancing: Balancing, random: Random) -> Policy[CandidateT]:
    """Return the policy for ``balancing``; for outlier detection, that of its child."""
    match balancing:
        case OutlierDetection():
            # Ejection is part of a backend's state, so the child needs no wrapper.
            return policy_for(balancing.child, random)
        case PickFirst():
            return PickFirstPolicy()
        case WeightedRoundRobin():
            return WeightedRoundRobinPolicy(balancing, random)
        case LeastRequest():
            return LeastRequestPolicy(balancing, random)
        case RingHash():
            return RingHashPolicy(balancing, random)
        case _:
            return RoundRobinPolicy(random)
