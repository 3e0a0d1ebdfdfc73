"""Identifies the peers of a node that are authenticated as members of its cluster."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._transports.common.auth.client_gate import proven_member
from orbit_net._transports.common.auth.member_gate import MemberGate

if TYPE_CHECKING:
    from orbit_net._orbit_node.node.parts import NodeParts
    from orbit_net.model import NodeId
    from orbit_net.net import Peer


class ProvenMembers:
    """Finds the member behind a peer. A removed node counts while it is in the directory, to hand over its actors."""

    def __init__(self, parts: NodeParts) -> None:
        self._parts = parts
        self.gate = MemberGate(parts.node_id, self._belongs, parts.config.security)

    def _belongs(self, node: NodeId) -> bool:
        return self._parts.members.is_member(node) or bool(self._parts.directory.knows(node))

    def find(self, peer: Peer) -> NodeId | None:
        """Return the member that ``peer`` is authenticated as. Without ``[security]`` there is none."""
        parts = self._parts
        security = parts.config.security
        if security is None:
            return None
        listed = (*parts.members.addresses(), *(info.id for info in parts.directory.nodes))
        return proven_member(self.gate, security, listed, peer)
