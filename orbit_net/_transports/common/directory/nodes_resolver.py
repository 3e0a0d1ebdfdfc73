"""A name resolver that balances a channel over the nodes of an Orbit cluster."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

from orbit_net._base.public import set_module
from orbit_net._rpc.client.resolver.resolution import Resolution, ResolvedEndpoint
from orbit_net.model import NodeStatus
from orbit_net.net import parse_target

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from orbit_net.model import NodeId, NodeInfo


@set_module("orbit_net.client")
class NodeListing(Protocol):
    """The interface that lists a cluster's nodes for :class:`NodesResolver`. The actor directories implement it."""

    @property
    def nodes(self) -> tuple[NodeInfo, ...]:
        """The currently known nodes of the cluster."""

    def subscribe(self, change: Callable[[NodeId, NodeStatus], None]) -> Callable[[], None]:
        """Call ``change`` whenever a node's status changes. Returns a function that unsubscribes."""


@set_module("orbit_net.client")
class NodesResolver:
    """A name resolver whose endpoints are the active nodes of a cluster. Changes apply immediately.

    With ring hash balancing, a node's position depends on its ID, not its address. A node's tag ``weight`` sets its
    load balancing weight.

    Args:
        directory: The source of the nodes.
        hosting: Include only nodes that host this actor type.
        tags: Include only nodes that have all these tags, such as ``{"zone": "a"}``.
        authority: The ``:authority`` of the channel's calls.

    Example::

        Channel("orbit", resolver=NodesResolver(directory), balancing=RoundRobin())
    """

    def __init__(
        self,
        directory: NodeListing,
        hosting: str | None = None,
        *,
        tags: Mapping[str, str] | None = None,
        authority: str = "orbit",
    ) -> None:
        self._directory = directory
        self._hosting = hosting
        self._tags = tags or {}
        self.authority = authority

    async def resolve(self) -> Resolution:
        """Return the matching active nodes as endpoints. Does not wait."""
        # Sort, so that a mere reordering in the directory is not a change.
        nodes = sorted(filter(self._wanted, self._directory.nodes), key=lambda node: str(node.id))
        return Resolution(endpoints=tuple(map(_endpoint, nodes)))

    def _wanted(self, node: NodeInfo) -> bool:
        offers = node.capabilities
        hosts = self._hosting is None or self._hosting in offers.addressable_types
        return node.status is NodeStatus.ACTIVE and hosts and offers.has_tags(self._tags)

    def watch(self, changed: Callable[[], None]) -> Callable[[], None]:
        """Call ``changed()`` whenever a node joins, drains or stops. Returns a function that unsubscribes."""
        return self._directory.subscribe(lambda _id, _status: changed())

    def __repr__(self) -> str:
        tags = "".join(f", {name}={value}" for name, value in self._tags.items())
        return f"<NodesResolver of {self._directory!r}, {self._hosting or 'any type'}{tags}>"


def _endpoint(node: NodeInfo) -> ResolvedEndpoint:
    return ResolvedEndpoint(
        addresses=(parse_target(node.target),),
        weight=_weight(node.capabilities.tags.get("weight")),
        hash_key=str(node.id),
    )


def _weight(tag: str | None) -> float:
    """Parse a weight tag. An invalid one gives 1, so that it cannot take the node out of service."""
    try:
        weight = 1.0 if tag is None else float(tag)
    except ValueError:
        return 1.0
    return weight if 0 < weight < float("inf") else 1.0
