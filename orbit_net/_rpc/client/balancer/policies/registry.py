"""Which policy each setting of load balancing asks for."""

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
    """Return what chooses as ``balancing`` says; of an OutlierDetection, its child."""
    match balancing:
        case OutlierDetection():
            # Ejection is a state of the backend, so the child needs not know of it (gRFC A50 has it between the two).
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
