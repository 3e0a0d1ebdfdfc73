"""Adds the listed voters to a group that has only one, as after it has grown or was forced from a survivor.

Until then that voter acknowledges alone. If it lost its disk, the listed voters would all be empty, and would found a
new group without any error.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net.errors import OrbitError

if TYPE_CHECKING:
    from orbit_net._node.topology import Topology
    from orbit_net._transports.raft.node import RaftNode
    from orbit_net._transports.transactions.claims.client import ClaimClient
    from orbit_net.model import NodeId
    from orbit_net.raft import Membership

_log: Final = logging.getLogger("orbit_net.raft")

_INTERVAL: Final = 0.5
"""Seconds between two attempts."""


class Growth:
    """Compares the members of ``node``'s group with the voters in ``topology``."""

    def __init__(self, node: RaftNode, topology: Topology, client: ClaimClient) -> None:
        self._node = node
        self._topology = topology
        self._client = client
        self._others = [voter for voter in topology.voters if voter != topology.own]

    @property
    def _membership(self) -> Membership:
        return self._node.started().core.log.membership

    def _is_alone(self) -> bool:
        return self._node.is_leader() and self._membership.members == {str(self._topology.own)}

    async def run(self) -> None:
        """Add the other voters whenever this node is alone and they all wait with empty logs, until Raft stops."""
        while self._others and not self._node.started().stopped:
            if self._is_alone() and await self._are_all_empty() and self._is_alone():
                await self._add_all()
            await anyio.sleep(_INTERVAL)

    async def _are_all_empty(self) -> bool:
        """A node with a log was removed on purpose, or belongs to another group. An operator must decide on it."""
        for peer in self._others:
            try:
                description = await self._client.describe(peer)
            except OrbitError:
                return False
            if description is None or description.members:
                return False
        return True

    async def _add_all(self) -> None:
        names = ", ".join(peer.key for peer in self._others)
        _log.info("%s is the only voter of its Raft group, and adds its listed voters %s", self._topology.own, names)
        self._node.adopted.update(map(str, self._others))
        for peer in self._others:  # first as learners, so that they copy the state concurrently
            await self._add(peer, learner=True)
        for peer in self._others:
            while str(peer) in self._membership.learners and not self._node.started().stopped:
                await self._add(peer, learner=False)

    async def _add(self, peer: NodeId, *, learner: bool) -> None:
        if str(peer) in self._membership.voters:
            return
        try:
            await self._node.changes.add_node(peer, str(self._topology.addresses[peer]), learner=learner)
        except OrbitError as error:
            _log.warning("%s failed to add %s to its Raft group: %s", self._topology.own, peer, error)
            await anyio.sleep(_INTERVAL)
