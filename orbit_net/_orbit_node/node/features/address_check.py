"""Finds the members that this node reaches only at their address in ``[peers]``, as behind NAT.

The address with which a member was added or updated comes first. Once the member has responded there, it is not checked
again. Until then ``[peers]`` may replace it, but the right name is not enough: the member's removed predecessor
may still run there. The node must also follow the current leader.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._orbit_node.node.peer_probe import get_progress, peer_channels
from orbit_net.errors import OrbitError

if TYPE_CHECKING:
    from orbit_net._orbit_node.node.parts import NodeParts
    from orbit_net._transports.raft.node import RaftNode
    from orbit_net.model import NodeId
    from orbit_net.proto.orbit.node import RaftReport

_INTERVAL: Final = 1.0
"""Seconds between checks. Calls to the member may fail meanwhile."""
_TIMEOUT: Final = 2.0
"""Seconds for a new TLS connection and a response, also between continents."""


class AddressCheck:
    """Maintains ``parts.members.unusable``."""

    def __init__(self, parts: NodeParts, raft: RaftNode) -> None:
        self._members = parts.members
        self._raft = raft
        self._parts = parts
        self._reached: dict[NodeId, str] = {}

    async def run(self) -> None:
        """Check the members that have two addresses, until cancelled."""
        while True:
            for node, agreed in self._members.added().items():
                configured = self._members.peers.get(node, agreed)
                if node != self._raft.node_id and agreed not in (configured, self._reached.get(node)):
                    await self._check(node, agreed, configured)
            await anyio.sleep(_INTERVAL)

    async def _check(self, node: NodeId, agreed: str, configured: str) -> None:
        unusable = self._members.unusable
        if await self._report(node, agreed) is not None:
            self._reached[node] = agreed
            unusable.pop(node, None)
        elif unusable.get(node) != agreed and self._has_same_leader(await self._report(node, configured)):
            unusable[node] = agreed

    def _has_same_leader(self, report: RaftReport | None) -> bool:
        leader = self._raft.get_leader()
        if report is None or leader is None:
            return False
        return report.leader == leader.key and report.term == self._raft.get_current_term()

    async def _report(self, node: NodeId, address: str) -> RaftReport | None:
        """Return a node's position in Raft, or None if it does not respond at the address."""
        async with peer_channels(self._parts) as channels:
            with anyio.move_on_after(_TIMEOUT), suppress(OrbitError):
                report = await get_progress(channels.get(address))
                if (report.node_id, report.namespace) == (node.key, node.namespace):
                    return report.raft
        return None
