"""Virtual actors: hosting, routing and invocation. The same names as :mod:`orbit_net.messaging`."""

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
    "CurrentInvocation",
    "Invoke",
    "Link",
    "LinkSettings",
    "OrbitConnectionService",
    "current_invocation",
    "idempotent",
    "reentrant",
    "transactional",
]
