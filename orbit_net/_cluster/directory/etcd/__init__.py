"""The actor directory in etcd, accessed through this library's gRPC client."""

from orbit_net._cluster.directory.etcd.client import EtcdClient
from orbit_net._cluster.directory.etcd.resolver import EtcdNodeResolver
from orbit_net._cluster.directory.etcd.settings import EtcdSettings

__all__ = ["EtcdClient", "EtcdNodeResolver", "EtcdSettings"]
