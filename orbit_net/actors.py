"""Virtual actors: hosting, routing and invocation. The names of :mod:`orbit_net.messaging`, and the client."""

from orbit_net._cluster.node.cluster_client import ClusterClient, connect
from orbit_net.messaging import (
    Actor,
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
    idempotent,
    reentrant,
    transactional,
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
    "idempotent",
    "reentrant",
    "transactional",
]
