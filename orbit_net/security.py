"""Authentication and authorization of cluster nodes, by mutual TLS or a shared secret."""

from orbit_net._cluster.auth.cluster_secret import ClusterSecret
from orbit_net._cluster.auth.cluster_security import ClusterSecurity, node_uri, tls_of
from orbit_net._cluster.auth.member_gate import MemberGate

__all__ = ["ClusterSecret", "ClusterSecurity", "MemberGate", "node_uri", "tls_of"]

__path__: list[str] = []  # so that Python looks for moved submodules
