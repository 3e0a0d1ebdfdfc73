"""Where a node of Raft keeps its term, its vote, its log and its snapshots: in memory, or on a disk."""

from orbit_net._cluster.raft.storage.disk import DurableStorage
from orbit_net._cluster.raft.storage.memory import MemoryStorage, Recovered, Storage

__all__ = ["DurableStorage", "MemoryStorage", "Recovered", "Storage"]
