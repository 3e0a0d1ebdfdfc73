"""Storage of a Raft node's term, vote, log and snapshots, in memory or on disk."""

from orbit_net._cluster.raft.storage.disk import DurableStorage
from orbit_net._cluster.raft.storage.memory import MemoryStorage, Recovered, Storage

__all__ = ["DurableStorage", "MemoryStorage", "Recovered", "Storage"]
