"""A wire-level test double of an Orbit-RS node, in both deployed versions.

The old version dates from October 2025, the new one from late November 2025. Their quirks are reproduced on purpose.
"""

from support.orbit_rs.connection import OrbitRsClient, OrbitRsConnection, OrbitRsRefusal
from support.orbit_rs.health import OrbitRsHealth
from support.orbit_rs.node import OrbitRsNode
from support.orbit_rs.raft import OrbitRsRaft
from support.orbit_rs.raft_service import OrbitRsConsensus
from support.orbit_rs.simulated import MixedCluster, OrbitRsMember, SimulatedOrbitRs
from support.orbit_rs.transactions import OrbitRsCoordinator

__all__ = [
    "MixedCluster",
    "OrbitRsClient",
    "OrbitRsConnection",
    "OrbitRsConsensus",
    "OrbitRsCoordinator",
    "OrbitRsHealth",
    "OrbitRsMember",
    "OrbitRsNode",
    "OrbitRsRaft",
    "OrbitRsRefusal",
    "SimulatedOrbitRs",
]
