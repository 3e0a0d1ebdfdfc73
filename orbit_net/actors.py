"""Virtual actors: hosting, routing and invocation. The names of :mod:`orbit_net.messaging`, and the client."""

from typing import TYPE_CHECKING

from orbit_net._base.lazy import lazy_exports
from orbit_net._cluster.node.client.cluster_client import ClusterClient, connect
from orbit_net.messaging import (
    ActorNode,
    ActorProxy,
    ActorRef,
    ActorServer,
    ActorSettings,
    CurrentInvocation,
    Invoke,
    Link,
    LinkSettings,
    OrbitConnectionService,
    current_invocation,
    current_message,
    idempotent,
    reentrant,
    stored_as,
)

if TYPE_CHECKING:
    from orbit_net._cluster.actors.durable.actor import Actor, transactional
else:
    __getattr__, __dir__ = lazy_exports(
        __name__, {"orbit_net._cluster.actors.durable.actor": ["Actor", "transactional"]}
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
    "Invoke",
    "Link",
    "LinkSettings",
    "OrbitConnectionService",
    "connect",
    "current_invocation",
    "current_message",
    "idempotent",
    "reentrant",
    "stored_as",
    "transactional",
]
