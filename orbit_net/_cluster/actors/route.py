"""Decides whether an actor invocation message is handled locally or forwarded, and to which node. No I/O."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, TypeAlias

from orbit_net.model import MAX_HOPS, RoutedUnicast, Unicast

if TYPE_CHECKING:
    from orbit_net._cluster.actors.wire_message import WireMessage
    from orbit_net.model import Message, NodeId, Target


MAX_DELIVERIES: Final = 64
"""Maximum deliveries of one message, counting retries and reroutes. It ends forwarding loops."""


@dataclass(frozen=True, slots=True)
class Deliver:
    """The decision to deliver the message on this node."""


@dataclass(frozen=True, slots=True)
class Forward:
    """The decision to forward the message to ``node``, with ``target`` as the rest of its route."""

    node: NodeId
    target: Target


@dataclass(frozen=True, slots=True)
class Refuse:
    """The decision to reject the message."""

    reason: str


Step: TypeAlias = Deliver | Forward | Refuse


def route(here: NodeId, message: Message | WireMessage) -> Step:
    """Decide the next step of ``message`` at the node ``here``.

    A route lists the remaining nodes, next hop first; this node is removed from its head. A route that returns to this
    node or lists a node twice is rejected as a loop.
    """
    target = message.target
    if isinstance(target, RoutedUnicast):
        return _along(here, target.targets)
    # A client without a source ID means the node that it called, whatever name it uses; Orbit-RS sends "server". The
    # actor is still routed to its owner.
    if target is None or target.target == here or message.source is None:
        return Deliver()
    if message.attempts >= MAX_DELIVERIES:
        return Refuse(f"the message did not reach {target.target} in {message.attempts} deliveries")
    return Forward(target.target, target)


def _along(here: NodeId, targets: tuple[NodeId, ...]) -> Step:
    if len(targets) > MAX_HOPS:
        return Refuse(f"the route has {len(targets)} nodes; at most {MAX_HOPS} are allowed")
    # Such a route would circulate for ever.
    if len(set(targets)) != len(targets):
        return Refuse("the route names a node twice, which is a loop")
    rest = targets[1:] if targets[0] == here else targets
    if not rest:
        return Deliver()
    if here in rest:
        return Refuse(f"the route comes back to {here}, which is a loop")
    return Forward(rest[0], RoutedUnicast(rest) if len(rest) > 1 else Unicast(rest[0]))
