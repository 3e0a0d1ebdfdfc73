"""The five ``etcdserverpb`` services of a node, and their authorization."""

from orbit_net._cluster.keyspace.services.cluster import ClusterService
from orbit_net._cluster.keyspace.services.guard import Guard
from orbit_net._cluster.keyspace.services.key_value import KeyValueService
from orbit_net._cluster.keyspace.services.lease import LeaseService
from orbit_net._cluster.keyspace.services.maintenance import MaintenanceService
from orbit_net._cluster.keyspace.services.watch import WatchService

__all__ = ["ClusterService", "Guard", "KeyValueService", "LeaseService", "MaintenanceService", "WatchService"]
