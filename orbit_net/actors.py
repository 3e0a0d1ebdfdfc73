"""Virtual actors: hosting, routing and invocation. The same names as :mod:`orbit_net.messaging`."""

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
    idempotent,
)

__all__ = [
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
]
