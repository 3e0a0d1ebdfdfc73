"""The deterministic state machine of the etcd-compatible store: MVCC, leases, transactions and watches. No I/O."""

from orbit_net._cluster.keyspace.core.keyspace import Keyspace, KeyspaceObserver

__all__ = ["Keyspace", "KeyspaceObserver"]
