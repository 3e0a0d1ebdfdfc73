"""Virtual actors: host them on a node, and invoke them from any node or client."""

from importlib import import_module
from typing import TYPE_CHECKING

from orbit_net._base.lazy import lazy_exports
from orbit_net._cluster.actors.actor_type import idempotent, reentrant, stored_as
from orbit_net._cluster.actors.chain import CurrentInvocation, current_invocation
from orbit_net._cluster.actors.hosting.actor_server import ActorServer
from orbit_net._cluster.actors.links.link import Link
from orbit_net._cluster.actors.node import ActorNode
from orbit_net._cluster.actors.reference import ActorProxy, ActorRef
from orbit_net._cluster.actors.routing.connection_service import Invoke, OrbitConnectionService, current_message
from orbit_net._cluster.actors.settings import ActorSettings, LinkSettings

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
    "CurrentInvocation",
    "Invoke",
    "Link",
    "LinkSettings",
    "OrbitConnectionService",
    "current_invocation",
    "current_message",
    "idempotent",
    "reentrant",
    "stored_as",
    "transactional",
]

__path__: list[str] = []  # so that Python looks for moved submodules

# Importing a submodule binds its name here. Import the moved one of this name now, so that it cannot hide the function.
current_invocation, _ = current_invocation, import_module(f"{__name__}.current_invocation")
