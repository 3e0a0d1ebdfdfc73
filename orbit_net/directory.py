"""Actor directories, static or in etcd: they track the nodes and which node owns each actor."""

from typing import TYPE_CHECKING

from orbit_net._base.lazy import lazy_exports
from orbit_net._transports.common.directory.incarnation import ActorClaim, Incarnation
from orbit_net._transports.common.directory.resolver import Directory, LeasedDirectory, NodeChange, NodeResolver

if TYPE_CHECKING:
    from orbit_net._orbit_node.etcd.client import EtcdClient
    from orbit_net._orbit_node.etcd.resolver import EtcdNodeResolver
    from orbit_net._orbit_node.etcd.settings import EtcdSettings
    from orbit_net._transports.common.directory.placement import Placement, by_tags, choose
    from orbit_net._transports.common.directory.static import StaticNodeResolver
else:
    __getattr__, __dir__ = lazy_exports(
        __name__,
        {
            "orbit_net._orbit_node.etcd.client": ["EtcdClient"],
            "orbit_net._orbit_node.etcd.resolver": ["EtcdNodeResolver"],
            "orbit_net._orbit_node.etcd.settings": ["EtcdSettings"],
            "orbit_net._transports.common.directory.placement": ["Placement", "by_tags", "choose"],
            "orbit_net._transports.common.directory.static": ["StaticNodeResolver"],
        },
    )

__all__ = [
    "ActorClaim",
    "Directory",
    "EtcdClient",
    "EtcdNodeResolver",
    "EtcdSettings",
    "Incarnation",
    "LeasedDirectory",
    "NodeChange",
    "NodeResolver",
    "Placement",
    "StaticNodeResolver",
    "by_tags",
    "choose",
]
