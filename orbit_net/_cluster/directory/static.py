"""A directory that is a list: every node is given the same one."""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from typing import TYPE_CHECKING, Final

from orbit_net._base.lru import BoundedDict
from orbit_net._base.public import set_module
from orbit_net._cluster.directory.placement import can_host, choose
from orbit_net._cluster.directory.subscribers import Subscribers
from orbit_net.errors import AddressableNotFound, ConfigurationError, NodeNotFound
from orbit_net.model import NodeStatus

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable

    from orbit_net._cluster.directory.placement import Placement
    from orbit_net._cluster.directory.resolver import NodeChange
    from orbit_net.model import AddressableReference, NodeId, NodeInfo


_now = partial(datetime.now, UTC)

_OWNERS: Final = 16_384
"""Actors whose node is remembered, which takes a tenth of the time of the hash."""
_SHORT_NAME: Final = 128
"""Characters of the names of those."""
_REMEMBERED: Final = 65_536
"""Actors of which it is remembered that their node has sent them away."""


@set_module("orbit_net.directory")
class StaticNodeResolver:
    """Places each actor by a hash over the listed active nodes that host its type, so that no node need ask another.

    ``local`` is the node that uses this list; ``placement`` says which nodes may have an actor, the same on all of them
    (:func:`~orbit_net.directory.by_tags`). A node that drains tells the others itself, and an
    :class:`~orbit_net.messaging.ActorNode` asks it until it is back. Nothing is shared: while one node has heard of
    that and another has not, messages are rerouted; and the actors of a node that *crashed* stay where they are,
    because a list cannot know whether a silent node is dead: for that use the etcd directory, or list nodes with a
    ``lease``. Such a node counts as stopped from the moment that its lease is over, by ``clock``, until it is listed
    with another one (:meth:`add`).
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
        """What the hash has given, until something changes."""
        self._subscribers = Subscribers()

    @property
    def nodes(self) -> tuple[NodeInfo, ...]:
        """The list as it is now."""
        self._end_leases()
        return tuple(self._nodes.values())

    def add(self, info: NodeInfo) -> None:
        """List a further node, or another address of a listed one."""
        self._nodes[info.id] = info
        self._leased = self._leased or info.lease is not None
        self._owners.clear()
        self._subscribers.notify(info.id, info.status)

    def _end_leases(self) -> None:
        """Notice whose lease is over: nothing watches the time here, so whoever asks finds it out."""
        now = self._clock()
        for info in list(self._nodes.values()):
            if info.lease is not None and info.lease.is_expired(now):
                self.node_status(info.id, NodeStatus.STOPPED)

    def remove(self, node_id: NodeId) -> None:
        """Take a node off the list; no effect on one that is not there."""
        if self._nodes.pop(node_id, None) is not None:
            self._owners.clear()
            self._subscribers.notify(node_id, NodeStatus.STOPPED)

    def knows(self, node_id: NodeId) -> bool:
        """Whether a node is listed."""
        return node_id in self._nodes

    async def resolve_node(self, node_id: NodeId) -> str:
        """Return the target of a listed node. Raises :class:`NodeNotFound`."""
        info = self._nodes.get(node_id)
        if info is None:
            raise NodeNotFound(f"the node {node_id} is not among the {len(self._nodes)} that are listed")
        return info.target

    async def resolve_addressable(self, reference: AddressableReference) -> NodeId:
        """Return the node that the hash gives.

        Raises :class:`AddressableNotFound` when no active node has the type, ``retryable`` if one may come back.
        """
        owner = self.cached_owner(reference)
        if owner is None:
            raise self._nowhere(reference, f"no active node hosts the type of {reference}")
        return owner

    async def resolve_elsewhere(self, reference: AddressableReference, without: Collection[NodeId]) -> NodeId:
        """Return the node that the hash gives among the others, and pass over these for this actor from now on.

        Raises :class:`AddressableNotFound` when there is no other.
        """
        owner = choose(reference, [node for node in self._hosts(reference) if node not in without])
        if owner is None:
            raise self._nowhere(reference, f"no other active node hosts the type of {reference}")
        self._pass_over(reference, frozenset(without))
        return owner

    def cached_owner(self, reference: AddressableReference) -> NodeId | None:
        """Return the node that the hash gives."""
        if self._leased:
            self._end_leases()
        owner = self._owners.get(reference)
        if owner is None:
            owner = self._choose(reference)
            # Whoever asks for ever new actors with long names is not to fill the memory.
            if owner is not None and len(str(reference)) <= _SHORT_NAME:
                self._owners[reference] = owner
        return owner

    def _choose(self, reference: AddressableReference) -> NodeId | None:
        away, nodes = self._sent_away.get(reference, frozenset()), self._hosts(reference)
        # Nodes that all send it away contradict each other: better ask one of them again than none.
        return choose(reference, [node for node in nodes if node not in away] or nodes)

    def _hosts(self, reference: AddressableReference) -> list[NodeId]:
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
        error = AddressableNotFound(reason)
        # All that have it may have left and come back, as when each is restarted in its turn. Whoever leaves as well
        # does not wait for that, or nodes that are stopped together would wait for each other.
        own = None if self._local is None else self._nodes.get(self._local)
        error.retryable = (own is None or own.status is NodeStatus.ACTIVE) and any(
            info.status is not NodeStatus.ACTIVE and can_host(_as_active(info), reference, self._placement)
            for info in self._nodes.values()
        )
        return error

    def has_room(self, active: int) -> bool:
        """Whether the local node may host another actor beside so many; always where its listing names no limit."""
        info = None if self._local is None else self._nodes.get(self._local)
        return info is None or info.capabilities.has_room(active)

    def disowned(self, reference: AddressableReference, node_id: NodeId, *, found: NodeId | None = None) -> None:
        """Pass over a node for this actor, because it sends it away, until that node says ACTIVE again."""
        self._pass_over(reference, (self._sent_away.get(reference, frozenset()) | {node_id}) - {found})

    def _pass_over(self, reference: AddressableReference, nodes: frozenset[NodeId]) -> None:
        self._sent_away[reference] = nodes
        self._owners.pop(reference, None)

    def forget(self, reference: AddressableReference) -> None:
        """Nothing is cached, so there is nothing to forget."""

    async def release(self, reference: AddressableReference) -> None:
        """Nothing is held, so there is nothing to let go."""

    async def set_status(self, status: NodeStatus) -> None:
        """Note the status of the local node."""
        if self._local is not None:
            self.node_status(self._local, status)

    def node_status(self, node_id: NodeId, status: NodeStatus) -> None:
        """Note what a node says of itself; one that is not listed is ignored."""
        info = self._nodes.get(node_id)
        if info is None or info.status is status:
            return
        if status is NodeStatus.ACTIVE and info.lease is not None and info.lease.is_expired(self._clock()):
            return  # it is there, and its actors may be elsewhere
        self._nodes[node_id] = replace(info, status=status)
        self._owners.clear()
        # It has begun anew, and what it sent away when it left it takes again.
        if status is NodeStatus.ACTIVE:
            for reference, away in list(self._sent_away.items()):
                if left := away - {node_id}:
                    self._sent_away[reference] = left
                else:
                    del self._sent_away[reference]
        self._subscribers.notify(node_id, status)

    def others(self) -> tuple[NodeId, ...]:
        """Every listed node but this one and those that have stopped."""
        self._end_leases()
        return tuple(
            info.id for info in self._nodes.values() if info.id != self._local and info.status is not NodeStatus.STOPPED
        )

    def subscribe(self, change: NodeChange) -> Callable[[], None]:
        """Have ``change`` called for each node whose status changes; return what ends that."""
        return self._subscribers.add(change)

    def __repr__(self) -> str:
        active = sum(info.status is NodeStatus.ACTIVE for info in self._nodes.values())
        return f"<StaticNodeResolver of {len(self._nodes)} nodes, {active} active>"


def _as_active(info: NodeInfo) -> NodeInfo:
    return info if info.status is NodeStatus.ACTIVE else replace(info, status=NodeStatus.ACTIVE)
