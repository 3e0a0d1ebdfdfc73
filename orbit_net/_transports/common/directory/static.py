"""The static actor directory, which places actors by hashing over a node list that every node is configured with."""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from typing import TYPE_CHECKING, Final, NoReturn

from orbit_net._base.aio.failing_loops import failure_checkpoint
from orbit_net._base.lru import BoundedDict
from orbit_net._base.public import set_module
from orbit_net._transports.common.directory.placement import NO_WAIT, can_host, check_type_names, choose, why_no_host
from orbit_net._transports.common.directory.subscribers import Subscribers
from orbit_net.errors import AddressableNotFound, ConfigurationError, NodeNotFound
from orbit_net.model import NodeStatus

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable

    from orbit_net._transports.common.directory.placement import Placement
    from orbit_net._transports.common.directory.resolver import NodeChange
    from orbit_net.model import AddressableReference, NodeId, NodeInfo


_now = partial(datetime.now, UTC)

_OWNERS: Final = 16_384
"""Size of the owner cache. A hit takes a tenth of the time of the hash."""
_SHORT_NAME: Final = 128
"""Maximum length of an actor reference in that cache."""
_REMEMBERED: Final = 65_536
"""Maximum actors for which the nodes that declined them are retained."""


@set_module("orbit_net.directory")
class StaticNodeResolver:
    """An actor directory that places actors by hashing over a fixed list of nodes, without any shared state.

    A node that shuts down gracefully notifies the others directly, and its actors move to them. Each
    :class:`~orbit_net.actors.ActorNode` then polls that node to detect its return. The actors of a *crashed* node do
    not move, because a list cannot detect crashes. For that, use the etcd directory, or list nodes with a ``lease``:
    such a node counts as stopped from its expiry until :meth:`add` lists it with a new one.

    Args:
        nodes: The cluster's nodes.
        local: The ID of the node that uses this directory.
        placement: Restricts which nodes may host an actor. It must be the same on all nodes.
        clock: Returns the current time, for lease expiry.
    """

    def __init__(
        self,
        nodes: Iterable[NodeInfo],
        *,
        local: NodeId | None = None,
        placement: Placement | None = None,
        clock: Callable[[], datetime] = _now,
    ) -> None:
        self._nodes: dict[NodeId, NodeInfo] = {}
        for info in nodes:
            if info.id in self._nodes:
                raise ConfigurationError(f"the node {info.id} is listed twice")
            self._nodes[info.id] = info
        self._leased = any(info.lease is not None for info in self._nodes.values())
        self._local = local
        self._placement = placement
        self._clock = clock
        self._sent_away: BoundedDict[AddressableReference, frozenset[NodeId]] = BoundedDict(_REMEMBERED)
        self._owners: BoundedDict[AddressableReference, NodeId] = BoundedDict(_OWNERS)
        """Cached placements, cleared whenever the list changes."""
        self._subscribers = Subscribers()

    @property
    def nodes(self) -> tuple[NodeInfo, ...]:
        """The current list of cluster nodes."""
        self._end_leases()
        return tuple(self._nodes.values())

    def add(self, info: NodeInfo) -> None:
        """Add a node to the list of cluster nodes, or replace the entry that has the same ID."""
        self._nodes[info.id] = info
        self._leased = self._leased or info.lease is not None
        self._owners.clear()
        self._subscribers.notify(info.id, info.status)

    def _end_leases(self) -> None:
        """Mark the nodes with expired leases as stopped. There is no timer, so lookups call this."""
        now = self._clock()
        for info in list(self._nodes.values()):
            if info.lease is not None and info.lease.is_expired(now):
                self.node_status(info.id, NodeStatus.STOPPED)

    def remove(self, node_id: NodeId) -> None:
        """Remove a node from the list, if it is listed."""
        if self._nodes.pop(node_id, None) is not None:
            self._owners.clear()
            self._subscribers.notify(node_id, NodeStatus.STOPPED)

    def knows(self, node_id: NodeId) -> bool:
        """Return whether a node is in the list of cluster nodes."""
        return node_id in self._nodes

    async def resolve_node(self, node_id: NodeId) -> str:
        """Return the gRPC address of a listed node. Raises :class:`NodeNotFound`."""
        info = self._nodes.get(node_id)
        if info is None:
            await _fail(NodeNotFound(f"the node {node_id} is not among the {len(self._nodes)} listed nodes"))
        return info.target

    async def resolve_addressable(self, reference: AddressableReference) -> NodeId:
        """Return the node that should host an actor, chosen by rendezvous hashing over the active nodes.

        Raises :class:`AddressableNotFound` if no active node hosts the actor's type. The error is ``retryable`` if an
        inactive node hosts that type and may become active again.
        """
        owner = self.cached_owner(reference)
        if owner is None:
            await _fail(self._nowhere(reference, why_no_host(reference, self._nodes.values())))
        return owner

    async def resolve_elsewhere(self, reference: AddressableReference, without: Collection[NodeId]) -> NodeId:
        """Return an actor's node by hash, excluding the nodes in ``without`` for this actor now and in future.

        Raises :class:`AddressableNotFound` if there is no other node.
        """
        owner = choose(reference, [node for node in self._hosts(reference) if node not in without])
        if owner is None:
            await _fail(self._nowhere(reference, f"no other active node hosts the actor type of {reference}"))
        self._pass_over(reference, frozenset(without))
        return owner

    def cached_owner(self, reference: AddressableReference) -> NodeId | None:
        """Return the node that rendezvous hashing selects to host an actor, or None if no node is eligible."""
        if self._leased:
            self._end_leases()
        owner = self._owners.get(reference)
        if owner is None:
            owner = self._choose(reference)
            # Do not let long actor names fill the cache.
            if owner is not None and len(str(reference)) <= _SHORT_NAME:
                self._owners[reference] = owner
        return owner

    def _choose(self, reference: AddressableReference) -> NodeId | None:
        away, nodes = self._sent_away.get(reference, frozenset()), self._hosts(reference)
        # If all nodes have declined the actor, try one of them again.
        return choose(reference, [node for node in nodes if node not in away] or nodes)

    def _hosts(self, reference: AddressableReference) -> list[NodeId]:
        check_type_names(self._placement, reference, self._nodes.values())
        return [info.id for info in self._nodes.values() if can_host(info, reference, self._placement)]

    def candidates(self, reference: AddressableReference) -> list[NodeId]:
        """Return the listed nodes that may host an actor when they are active, except those whose lease has expired."""
        return [
            info.id
            for info in self._nodes.values()
            if (info.lease is None or not info.lease.is_expired(self._clock()))
            and can_host(_as_active(info), reference, self._placement)
        ]

    def _nowhere(self, reference: AddressableReference, reason: str) -> AddressableNotFound:
        own = None if self._local is None else self._nodes.get(self._local)
        is_stopping = own is not None and own.status is not NodeStatus.ACTIVE
        error = AddressableNotFound(reason + NO_WAIT if is_stopping else reason)
        # The eligible nodes may return, as in a rolling restart. A node that is itself stopping does not wait for that,
        # or nodes that stop together would wait for each other.
        error.retryable = not is_stopping and any(
            info.status is not NodeStatus.ACTIVE and can_host(_as_active(info), reference, self._placement)
            for info in self._nodes.values()
        )
        return error

    def has_room(self, active: int) -> bool:
        """Return whether the local node has capacity for another actor in addition to ``active`` ones."""
        info = None if self._local is None else self._nodes.get(self._local)
        return info is None or info.capabilities.has_room(active)

    def disowned(self, reference: AddressableReference, node_id: NodeId, *, found: NodeId | None = None) -> None:
        """Stop choosing ``node_id`` as the host of an actor, because it forwarded an invocation of that actor.

        The node becomes eligible again when it next announces the status ACTIVE.
        """
        self._pass_over(reference, (self._sent_away.get(reference, frozenset()) | {node_id}) - {found})

    def _pass_over(self, reference: AddressableReference, nodes: frozenset[NodeId]) -> None:
        self._sent_away[reference] = nodes
        self._owners.pop(reference, None)

    def forget(self, reference: AddressableReference) -> None:
        """Do nothing: actor placement depends only on the node list, so nothing is cached."""

    async def release(self, reference: AddressableReference) -> None:
        """Do nothing when an actor is deactivated: a static directory does not record which node owns an actor."""

    async def set_status(self, status: NodeStatus) -> None:
        """Set the status of the local node."""
        if self._local is not None:
            self.node_status(self._local, status)

    def node_status(self, node_id: NodeId, status: NodeStatus) -> None:
        """Record the status (active, draining or stopped) that another node announced. Ignores an unlisted node."""
        info = self._nodes.get(node_id)
        if info is None or info.status is status:
            return
        if status is NodeStatus.ACTIVE and info.lease is not None and info.lease.is_expired(self._clock()):
            return  # its lease has expired, so its actors may be elsewhere
        self._nodes[node_id] = replace(info, status=status)
        self._owners.clear()
        # The node has restarted and accepts the actors that it declined while draining.
        if status is NodeStatus.ACTIVE:
            for reference, away in list(self._sent_away.items()):
                if left := away - {node_id}:
                    self._sent_away[reference] = left
                else:
                    del self._sent_away[reference]
        self._subscribers.notify(node_id, status)

    def others(self) -> tuple[NodeId, ...]:
        """Return all listed nodes except this one and the stopped ones."""
        self._end_leases()
        return tuple(
            info.id for info in self._nodes.values() if info.id != self._local and info.status is not NodeStatus.STOPPED
        )

    def subscribe(self, change: NodeChange) -> Callable[[], None]:
        """Call ``change`` whenever a node's status changes. Returns a function that unsubscribes."""
        return self._subscribers.add(change)

    def __repr__(self) -> str:
        active = sum(info.status is NodeStatus.ACTIVE for info in self._nodes.values())
        return f"<StaticNodeResolver of {len(self._nodes)} nodes, {active} active>"


async def _fail(error: Exception) -> NoReturn:
    """Raise the error of a lookup. A lookup never waits, so a loop of failing ones needs this checkpoint."""
    await failure_checkpoint()
    try:
        raise error
    finally:
        del error  # avoids a reference cycle through the traceback


def _as_active(info: NodeInfo) -> NodeInfo:
    return info if info.status is NodeStatus.ACTIVE else replace(info, status=NodeStatus.ACTIVE)
