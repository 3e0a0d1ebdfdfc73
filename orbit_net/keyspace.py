"""An etcd-compatible key-value store (the v3 API), replicated by :mod:`orbit_net.raft`."""

from orbit_net._orbit_node.keyspace.backup import read_backup
from orbit_net._orbit_node.keyspace.config import KeyspaceConfig
from orbit_net._orbit_node.keyspace.core.keyspace import Keyspace, KeyspaceObserver
from orbit_net._orbit_node.keyspace.server import KeyspaceServer

__all__ = ["Keyspace", "KeyspaceConfig", "KeyspaceObserver", "KeyspaceServer", "read_backup"]
