"""The interfaces of the actor directory, which maps actors to nodes and nodes to addresses."""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import TYPE_CHECKING, Protocol, TypeAlias

from orbit_net._base.public import set_module
from orbit_net.model import NodeId, NodeStatus

if TYPE_CHECKING:
    from orbit_net._transports.common.directory.incarnation import ActorClaim
    from orbit_net.model import AddressableReference


NodeChange: TypeAlias = Callable[[NodeId, NodeStatus], None]
"""A callback for a node that joins (ACTIVE), drains (DRAINING) or leaves (STOPPED). It must not block."""


@set_module("orbit_net.directory")
class NodeResolver(Protocol):
    """The interface that maps actors to their nodes, and nodes to their addresses."""

    async def resolve_node(self, node_id: NodeId) -> str:
        """Return a node's channel target. Raises :class:`NodeNotFound`."""

    async def resolve_addressable(self, reference: AddressableReference) -> NodeId:
        """Return the node that owns an actor, placing the actor first if it has no owner.

        Raises :class:`AddressableNotFound` if no active node hosts the type.
        """


@set_module("orbit_net.directory")
class Directory(NodeResolver, Protocol):
    """The actor directory as a node uses it: lookup of actor owners, cluster membership and node status changes."""

    def knows(self, node_id: NodeId) -> bool:
        """Return whether a node is a cluster member, according to local state."""

    async def resolve_elsewhere(self, reference: AddressableReference, without: Collection[NodeId]) -> NodeId:
        """Return an actor's owner among the nodes not in ``without``, moving the actor if this node owned it.

        Raises :class:`AddressableNotFound` if there is no eligible node.
        """

    def cached_owner(self, reference: AddressableReference) -> NodeId | None:
        """Return an actor's owner if it is known without I/O, or None."""

    def has_room(self, active: int) -> bool:
        """Return whether this node has capacity for another actor in addition to ``active`` ones."""

    def disowned(self, reference: AddressableReference, node_id: NodeId, *, found: NodeId | None = None) -> None:
        """Record that ``node_id`` does not host an actor: it forwarded an invocation instead of running it.

        ``found`` is the node that does host the actor, if that is known.
        """

    def forget(self, reference: AddressableReference) -> None:
        """Discard any cached owner of the actor."""

    async def release(self, reference: AddressableReference) -> None:
        """Give up this node's ownership of an actor that it has deactivated, so that any node may host it next."""

    async def set_status(self, status: NodeStatus) -> None:
        """Publish that this node is draining or has stopped."""

    def node_status(self, node_id: NodeId, status: NodeStatus) -> None:
        """Record the status (active, draining or stopped) that another cluster node has announced to this one."""

    def others(self) -> tuple[NodeId, ...]:
        """Return the nodes to which this node must announce its status directly."""

    def subscribe(self, change: NodeChange) -> Callable[[], None]:
        """Call ``change`` whenever a node's status changes. Returns a function that unsubscribes."""


@set_module("orbit_net.directory")
class LeasedDirectory(Directory, Protocol):
    """An actor directory in which nodes hold leases, so that an actor can move when its owner's lease expires."""

    async def claim(self, reference: AddressableReference) -> ActorClaim | None:
        """Return this node's right to run an actor, with its fencing token.

        Returns None unless the actor is assigned to this node under its current membership lease.

        Called before each activation, never while the actor is active here. Raises :class:`LeaseExpired` if this node
        has no lease.
        """

    def incarnation_of(self, node_id: NodeId) -> int:
        """Return the ID of a node's current membership lease, or 0 if it is unknown."""
