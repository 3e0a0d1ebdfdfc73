"""Authentication and authorization of cluster nodes, by mutual TLS or a shared secret."""

from orbit_net._transports.common.auth.cluster_secret import ClusterSecret
from orbit_net._transports.common.auth.cluster_security import ClusterSecurity, node_uri
from orbit_net._transports.common.auth.member_gate import MemberGate

__all__ = ["ClusterSecret", "ClusterSecurity", "MemberGate", "node_uri"]
