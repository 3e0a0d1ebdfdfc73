"""Hands durable actors to a node that joins or returns.

A directory that is based on leases never moves an active actor. After a rolling restart, the node that restarted last
would therefore host no actors.

To even out the load, each node reacts when a peer joins: it deactivates the actors that rendezvous hashing assigns to
that peer. The next call of each such actor activates it on the peer.

A node hands actors to a peer only once each time that peer registers in the directory, so actors cannot move back and
forth. If the peer is unreachable or keeps crashing, the handover waits until the peer has recovered.

Some durable actors are not moved, such as re-entrant ones and those with a hook for activation or deactivation: see
``Activation.can_move``.

Once the new node is ready, each peer hands over 25 to 200 actors per second. An actor moves after one invocation has
finished and before the next starts. The calls in its mailbox follow it to the new node. An actor that is in a
transaction moves after the transaction has ended. Rebalancing does not move an actor if the move could lose data, stall
or fail.

Before an actor moves, its old and its new node compare only the schema of its class, and not the code. So if you deploy
faulty code with an unchanged schema to a node, that node still gets its share of actors. To move those actors back,
stop the faulty node.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

import anyio
import anyio.lowlevel

from orbit_net._orbit_node.node.peer_probe import peer_reports
from orbit_net._orbit_node.node.schemas import schemas_of
from orbit_net._transports.common.directory.placement import can_host, choose
from orbit_net.model import NodeId, NodeStatus

if TYPE_CHECKING:
    from orbit_net._orbit_node.node.directories import JoinedDirectory
    from orbit_net._orbit_node.node.parts import NodeParts
    from orbit_net.model import AddressableReference

_log: Final = logging.getLogger("orbit_net.node")

_INTERVAL: Final = 2.0
"""Seconds between two checks of the members. A peer must be seen twice, so that all nodes know it by then."""
_DURATION: Final = 30.0
"""Seconds over which the moves are spread, within the following limits of the pause after each."""
_MIN_PAUSE: Final = 0.005
_MAX_PAUSE: Final = 0.04
_BATCH: Final = 256


async def rebalance(parts: NodeParts, directory: JoinedDirectory) -> None:
    """Give each new peer its share of this node's actors, until cancelled."""
    seen = done = set[tuple[NodeId, int, tuple[str, ...]]]()
    while True:
        await anyio.sleep(_INTERVAL)
        peers = {
            (info.id, directory.incarnation_of(info.id), tuple(info.capabilities.addressable_types))
            for info in directory.nodes
            if info.status is NodeStatus.ACTIVE and info.id != parts.node_id
        }
        new, seen, done = (peers & seen) - done, peers, done & peers
        new = {one for one in new if not parts.reach.is_avoided(one[0])}
        if new:
            waiting = await _hand_over(parts, {peer for peer, _, _ in new})
            done = done | {one for one in new if one[0] not in waiting}


async def _hand_over(parts: NodeParts, peers: set[NodeId]) -> set[NodeId]:
    """Move the actors that belong to ``peers``, and return the peers that cannot take theirs yet."""
    guard, activations = parts.store.guard, parts.actor_parts.local.activations
    schemas = schemas_of(parts)
    if schemas is None or guard is None or not guard.is_active:
        return set()
    moves: dict[AddressableReference, NodeId] = {}
    for count, reference in enumerate(list(activations), 1):
        if reference in activations and activations[reference].can_move and (host := _host(parts, reference)) in peers:
            moves[reference] = host
        if not count % _BATCH:
            await anyio.lowlevel.checkpoint()
    if not moves:
        return set()
    # With another schema, a peer may be unable to read the record, or save one that a rollback cannot read.
    ready = {
        peer: {one.type for one in report.actors if one.schema == schemas.digests.get(one.type)}
        for peer, report in (await peer_reports(parts)).items()
        if not report.not_ready
        and report.store
        and (report.store.health, report.store.identity) == ("ok", guard.claim.id)
    }
    if moving := [reference for reference, host in moves.items() if reference.addressable_type in ready.get(host, ())]:
        _log.info(
            "%s hands %d durable actors to nodes that have joined (directory.rebalance)", parts.node_id, len(moving)
        )
    for reference in moving:
        if reference in activations and _host(parts, reference) == moves[reference]:
            activations[reference].move()
            await anyio.sleep(min(max(_DURATION / len(moving), _MIN_PAUSE), _MAX_PAUSE))
    return peers - ready.keys()


def _host(parts: NodeParts, reference: AddressableReference) -> NodeId | None:
    hosts = [info.id for info in parts.directory.nodes if can_host(info, reference, parts.placement)]
    return choose(reference, parts.reach.preferred(hosts))
