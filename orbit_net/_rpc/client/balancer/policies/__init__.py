"""The load balancing policies and their algorithms."""

from orbit_net._rpc.client.balancer.policies.policy import Picker, Policy
from orbit_net._rpc.client.balancer.policies.registry import policy_for

__all__ = ["Picker", "Policy", "policy_for"]
