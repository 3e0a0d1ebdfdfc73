"""Gives the work of an unreachable node to its peers.

The unreachable node itself deactivates each actor, and only then releases it in the directory. Its peers never take an
actor away. So an actor has one activation at a time, even if the peers are wrong about the node being unreachable.

The node also keeps new actors from being placed on it. Its registration in the directory lists the actor types that it
hosts, and it removes from that list each type that a peer can host.

A Raft leader first transfers the leadership, preferably to a voter that has reported the fault.

Calls to the withdrawn node may still be stuck on a peer's link, the stream that carries its actor messages. A peer
keeps its calls to each actor in order, so new calls would wait behind the stuck ones even after the actor has moved.
The peer therefore closes the link once all of these hold:

- The node has reported that it has withdrawn.
- The peer cannot connect to the node.
- The peer's last check got no response, even over an established connection.

Suppose that a peer assigns a new actor to the unreachable node in the directory, and then fails to deliver the first
call. The node now owns an actor that it has never heard of, and no other node may run that actor.

To free such actors, the unreachable node lists the actors that the directory assigns to it. It releases each one that
it is neither running nor activating.

The node does so for as long as even one judge reports that it cannot connect. No majority is needed here, because
releasing these actors disturbs no running actor.
"""

from __future__ import annotations

import logging
from math import inf
from typing import TYPE_CHECKING, Final

import anyio
import anyio.lowlevel

from orbit_net._orbit_node.node.hosted_types import hosted_types
from orbit_net.errors import OrbitError

if TYPE_CHECKING:
    from orbit_net._orbit_node.node.directories import JoinedDirectory
    from orbit_net._orbit_node.node.parts import NodeParts
    from orbit_net.model import NodeId, NodeInfo

_log: Final = logging.getLogger("orbit_net.node")

_BATCH: Final = 16
"""Deactivations per iteration of the event loop."""
_MIN_SWEEP_DELAY: Final = 1.0
_MAX_SWEEP_DELAY: Final = 30.0
"""The delay between two sweeps doubles up to these seconds, because each lists all of the node's actors."""


class Handover:
    """Brings a node's leadership, actor types and actors in line with ``parts.reach``."""

    def __init__(self, parts: NodeParts, directory: JoinedDirectory) -> None:
        self._parts = parts
        self._directory = directory
        self._nodes: dict[NodeId, NodeInfo] = {}
        self._swept_for: tuple[tuple[NodeId, ...], frozenset[str]] | None = None
        self._sweep_at = -inf
        self._sweep_delay = _MIN_SWEEP_DELAY

    async def advance(self) -> None:
        """Do the part of the handover that is due. Whatever fails is repeated by the next call."""
        parts = self._parts
        self._update_nodes()
        if parts.reach.withdrawn:
            for feature in parts.features:  # first, because the peers may need a leader that they can reach to register
                await feature.step_aside()
        types = self._types_of_others() if parts.reach.withdrawn else frozenset()
        if types != parts.actor_parts.router.unreachable:
            await self._withhold(types)
        if parts.reach.reporters:
            await self._sweep(types)
        else:
            self._swept_for = None

    def _update_nodes(self) -> None:
        """Copy the registrations, and retain those of the reporters: they lose their leases to a blocked leader."""
        parts = self._parts
        retained = {peer: self._nodes[peer] for peer in parts.reach.reporters if peer in self._nodes}
        self._nodes = retained | {info.id: info for info in self._directory.nodes}

    def _types_of_others(self) -> frozenset[str]:
        """Return this node's types that a reachable peer hosts. The rest stays, and still serves local callers."""
        parts = self._parts
        unusable = {parts.node_id, *parts.reach.failing, *parts.reach.withdrawn_peers}
        hosted = hosted_types(self._nodes.values(), parts.placement)
        types = frozenset(name for peer in hosted.keys() - unusable for name in hosted[peer])
        return types.intersection(parts.actors.actors.addressable_types)

    async def _withhold(self, types: frozenset[str]) -> None:
        actor_parts = self._parts.actor_parts
        actor_parts.router.unreachable = types
        self._directory.withhold(types)
        await self._directory.publish_types()
        leaving = [reference for reference in actor_parts.local.activations if reference.addressable_type in types]
        for count, reference in enumerate(leaving, 1):
            actor_parts.local.hand_over(reference)
            if not count % _BATCH:
                await anyio.lowlevel.checkpoint()

    async def _sweep(self, types: frozenset[str]) -> None:
        """Release the actors that a peer has placed here, but whose first call has never arrived."""
        situation = self._parts.reach.reporters, types
        if situation != self._swept_for:
            self._swept_for = situation
            self._sweep_delay = _MIN_SWEEP_DELAY
        elif anyio.current_time() < self._sweep_at:
            return
        try:
            await self._directory.release_unclaimed()
        except OrbitError as error:
            _log.debug("failed to release the actors that were never activated here, retrying: %s", error)
        self._sweep_at = anyio.current_time() + self._sweep_delay
        self._sweep_delay = min(2 * self._sweep_delay, _MAX_SWEEP_DELAY)
