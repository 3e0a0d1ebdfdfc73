"""What the replicated key space is, without I/O, clock or chance: the state machine, and what can be said beside it."""

from orbit_net._cluster.keyspace.core.keyspace import Keyspace, KeyspaceObserver

__all__ = ["Keyspace", "KeyspaceObserver"]
