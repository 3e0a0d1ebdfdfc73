"""The cluster as the claims see it: the nodes that a static resolver lists, and the hosts of each actor type."""

from __future__ import annotations

from collections import defaultdict
from typing import TYPE_CHECKING, Protocol

from orbit_net.model import NodeStatus

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit_net._transports.common.directory.static import StaticNodeResolver
    from orbit_net.model import NodeId


class Peers(Protocol):
    """The nodes that one node knows."""

    @property
    def own(self) -> NodeId:
        """The ID of that node."""

    @property
    def is_fixed(self) -> bool:
        """Whether the list is complete and the same on all nodes. Otherwise the program may still be filling it."""

    @property
    def addresses(self) -> Mapping[NodeId, object]:
        """The listed nodes, each with its address for a log line."""

    @property
    def others(self) -> list[NodeId]:
        """The other nodes that should be running."""

    @property
    def hosts(self) -> Mapping[str, tuple[NodeId, ...]]:
        """The hosts of each actor type."""

    async def target_of(self, peer: NodeId) -> str:
        """Return a node's channel target. Raises :class:`OrbitError`."""


class ListedPeers:
    """The :class:`Peers` that ``resolver`` lists at each moment."""

    def __init__(self, own: NodeId, resolver: StaticNodeResolver, *, is_fixed: bool) -> None:
        self.own = own
        self.resolver = resolver
        self.is_fixed = is_fixed

    @property
    def addresses(self) -> dict[NodeId, str]:
        """The listed nodes, each with its address."""
        return {info.id: info.target for info in self.resolver.nodes}

    @property
    def others(self) -> list[NodeId]:
        """The other nodes, except those that are listed as stopped."""
        running = [info.id for info in self.resolver.nodes if info.status is not NodeStatus.STOPPED]
        return [node for node in running if node != self.own]

    @property
    def hosts(self) -> dict[str, tuple[NodeId, ...]]:
        """The hosts of each actor type. A stopped one still has its states."""
        hosts: defaultdict[str, list[NodeId]] = defaultdict(list)
        for info in self.resolver.nodes:
            for actor_type in set(info.capabilities.addressable_types):
                hosts[actor_type].append(info.id)
        return {actor_type: tuple(nodes) for actor_type, nodes in sorted(hosts.items())}

    async def target_of(self, peer: NodeId) -> str:
        """Return a node's channel target. Raises :class:`NodeNotFound`."""
        return await self.resolver.resolve_node(peer)


def hosts_by_name(peers: Peers) -> dict[str, tuple[str, ...]]:
    """Return the hosts of each actor type as a claim has them."""
    return {actor_type: tuple(sorted(map(str, nodes))) for actor_type, nodes in peers.hosts.items()}
