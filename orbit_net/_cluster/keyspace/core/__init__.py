"""The key space's deterministic state machine: MVCC store, leases, transactions and watches. It does no I/O."""

from orbit_net._cluster.keyspace.core.keyspace import Keyspace, KeyspaceObserver

__all__ = ["Keyspace", "KeyspaceObserver"]
