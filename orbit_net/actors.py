"""Virtual actors: host them on a node, and invoke them from any node or client."""

from typing import TYPE_CHECKING

from orbit_net._actors.actor_type import idempotent, reentrant, stored_as
from orbit_net._actors.client.cluster_client import ClusterClient, connect
from orbit_net._actors.client.proxy import ActorProxy
from orbit_net._actors.client.reference import ActorRef
from orbit_net._base.lazy import lazy_exports
from orbit_net._transports.streams.chain import CurrentInvocation, current_invocation
from orbit_net._transports.streams.connection_service import Invoke, OrbitConnectionService, current_message
from orbit_net._transports.streams.settings import LinkSettings

if TYPE_CHECKING:
    from orbit_net._actors.classes.actor import Actor, transactional
    from orbit_net._actors.classes.current_reminder import CurrentReminder
    from orbit_net._actors.classes.records.fields import index
    from orbit_net._orbit_node.actor_node import ActorNode
    from orbit_net._orbit_node.hosting.actor_server import ActorServer
    from orbit_net._orbit_node.settings import ActorSettings
else:
    __getattr__, __dir__ = lazy_exports(
        __name__,
        {
            "orbit_net._actors.classes.actor": ["Actor", "transactional"],
            "orbit_net._actors.classes.current_reminder": ["CurrentReminder"],
            "orbit_net._actors.classes.records.fields": ["index"],
            "orbit_net._orbit_node.actor_node": ["ActorNode"],
            "orbit_net._orbit_node.hosting.actor_server": ["ActorServer"],
            "orbit_net._orbit_node.settings": ["ActorSettings"],
        },
    )

__all__ = [
    "Actor",
    "ActorNode",
    "ActorProxy",
    "ActorRef",
    "ActorServer",
    "ActorSettings",
    "ClusterClient",
    "CurrentInvocation",
    "CurrentReminder",
    "Invoke",
    "LinkSettings",
    "OrbitConnectionService",
    "connect",
    "current_invocation",
    "current_message",
    "idempotent",
    "index",
    "reentrant",
    "stored_as",
    "transactional",
]
