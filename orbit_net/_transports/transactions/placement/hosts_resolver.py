"""The resolver for the ``hosts`` of an ``EmbeddedNode``, by which both the nodes and a move of states place actors."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from orbit_net._base.validation import invalid_argument, several
from orbit_net._rpc.transport.sockets.address import TcpAddress
from orbit_net._transports.common.directory.static import StaticNodeResolver
from orbit_net._transports.common.wal.folders import transaction_folder
from orbit_net.model import AddressableReference, NodeCapabilities, NodeId, NodeInfo

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._transports.transactions.replicated.actors import ReplicatedActors
    from orbit_net.errors import AddressableNotFound

_UNUSED: Final = TcpAddress("localhost", 1)
"""The address of each node in a move. Only its name decides which actors a node gets."""


class FixedResolver(StaticNodeResolver):
    """A list that is complete from the start and the same on all nodes, and that places every actor.

    Args:
        nodes: The nodes, with the types that they host.
        why_no_host: Returns why the node cannot use an actor type that has no host, if it knows a specific cause.
        voters: The members of the Raft group, in the order in which this node queries them.
        replicated: The actors of that group, if this node is a member.
    """

    def __init__(
        self,
        nodes: Iterable[NodeInfo],
        why_no_host: Callable[[str], str | None] = lambda actor_type: None,
        voters: Sequence[NodeId] = (),
        replicated: ReplicatedActors | None = None,
    ) -> None:
        super().__init__(nodes)
        self._why_no_host = why_no_host
        self.voters = voters
        self.replicated = replicated

    def _nowhere(self, reference: AddressableReference, reason: str) -> AddressableNotFound:
        return super()._nowhere(reference, self._why_no_host(reference.addressable_type) or reason)


def hosting_nodes(hosts: Mapping[str, Collection[NodeId]], addresses: Mapping[NodeId, TcpAddress]) -> list[NodeInfo]:
    """Return each node of ``addresses``, with the actor types that ``hosts`` gives it."""
    nodes = []
    for node, address in addresses.items():
        types = tuple(actor_type for actor_type, its_hosts in hosts.items() if node in its_hosts)
        nodes.append(NodeInfo(node, address.host, address.port, NodeCapabilities(types)))
    return nodes


def arguments_for_hosts(
    folders: Any, hosts: Mapping[str, Any], new: Any
) -> tuple[dict[NodeId, Path], StaticNodeResolver, list[NodeId]]:
    """Return the arguments of a move for the names, data folders and ``hosts`` of embedded nodes. Blocks."""
    if not isinstance(folders, Mapping):
        raise invalid_argument("folders", folders, "a dict of names and data folders")
    paths = {node: transaction_folder(Path(folders[node.key]).expanduser()) for node in _nodes("folders", folders)}
    placed = {actor_type: _nodes(f"hosts[{actor_type!r}]", names) for actor_type, names in hosts.items()}
    # The types of nodes that take no part stay where they are, such as those in a database.
    moving = {actor_type: nodes for actor_type, nodes in placed.items() if not paths.keys().isdisjoint(nodes)}
    addresses = {node: _UNUSED for nodes in moving.values() for node in nodes}
    return paths, FixedResolver(hosting_nodes(moving, addresses)), _nodes("new", new)


def _nodes(argument: str, names: Any) -> list[NodeId]:
    listed = several(names)
    if not isinstance(listed, Collection) or not all(isinstance(name, str) for name in listed):
        raise invalid_argument(argument, names, "the names of nodes, as in the peers of an EmbeddedNode")
    return [NodeId(name) for name in listed]
