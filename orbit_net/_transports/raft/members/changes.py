"""The calls that change the members or the leader of a group, and the names that they take."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

from orbit_net._base.validation import invalid_argument
from orbit_net.model import NodeId

if TYPE_CHECKING:
    from collections.abc import Collection

    from orbit_net._base.validation import Timeout


class GroupChanges(Protocol):
    """Runs these methods of ``RaftConsensus``: a Raft node itself, or the ``EmbeddedNode`` that forwards them."""

    async def transfer_leadership(self, target: NodeId | None = None, *, timeout: Timeout = None) -> None:
        """Transfer leadership to ``target``."""

    async def add_node(self, node_id: NodeId, address: str, *, learner: bool = False, timeout: Timeout = None) -> int:
        """Add a member, and return the log index of the change."""

    async def move_node(self, node_id: NodeId, address: str, *, timeout: Timeout = None) -> int:
        """Change a member's address, and return the log index of the change."""

    async def remove_node(self, node_id: NodeId, *, timeout: Timeout = None) -> int:
        """Remove a member, and return the log index of the change."""


def node_named(argument: str, given: object, own: NodeId | str, members: Collection[str]) -> NodeId:
    """Return the node with this ID, this printed ID, or this key in the namespace of ``own``.

    Raises :class:`ConfigurationError`.
    """
    if isinstance(given, NodeId):
        return given
    if not isinstance(given, str) or not given:
        raise invalid_argument(argument, given, "a NodeId or the name of a node")
    if given in members:
        return NodeId.parse(given)
    namespace = NodeId.parse(str(own)).namespace
    return NodeId(given.removeprefix(f"{namespace}:"), namespace)
