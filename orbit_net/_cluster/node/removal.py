"""Stops a node from hosting actors while it is not a member of its Raft cluster."""

from __future__ import annotations

import logging
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._cluster.node.peer_probe import leader_members
from orbit_net._cluster.node.readiness import Stage
from orbit_net.errors import OrbitError
from orbit_net.model import NodeStatus

if TYPE_CHECKING:
    from orbit_net._cluster.node.parts import NodeParts
    from orbit_net._cluster.node.readiness import Readiness
    from orbit_net.raft import RaftConsensus


_log: Final = logging.getLogger("orbit_net.node")

_INTERVAL: Final = 0.5
_REMOVED: Final = (
    "the node was removed from the cluster, and takes no actors: stop it, or add it with `orbit-net members add`"
)
_NOT_ADDED: Final = (
    "the node was removed from the cluster or not added yet, and takes no actors: see `orbit-net members add`"
)


async def watch_membership(parts: NodeParts, raft: RaftConsensus, readiness: Readiness) -> None:
    """Hand the actors over when the node is removed, and take actors again when it is added.

    The node keeps running: it may hold transactional state, and a supervisor would only restart it.
    """
    was_member = False
    while True:
        await anyio.sleep(_INTERVAL)
        is_member = await _is_member(parts, raft)
        if readiness.stage in (Stage.LEAVING, Stage.GONE):
            return
        if is_member:
            was_member = True
            if readiness.removed is not None:
                readiness.removed = None
                await _publish(parts, NodeStatus.ACTIVE, NodeStatus.ACTIVE)
        elif is_member is not None:
            if readiness.removed is None:
                readiness.removed = _REMOVED if was_member or not parts.config.node.joins else _NOT_ADDED
                extra = {"node": str(parts.node_id)}
                _log.warning(
                    "%s is not a member of the Raft cluster: %s", parts.node_id, readiness.removed, extra=extra
                )
            # Repeated, because the node may register in the directory later. It keeps its lease, so that its actors can
            # run on_deactivate.
            parts.actors.actors.deactivate_all()
            status = NodeStatus.DRAINING if len(parts.actors.actors) else NodeStatus.STOPPED
            await _publish(parts, status, NodeStatus.DRAINING)


async def _is_member(parts: NodeParts, raft: RaftConsensus) -> bool | None:
    """Whether this node is a voter or a learner; None while that is not known."""
    members = raft.status().membership.members
    if members and str(raft.node_id) not in members:
        return False
    if raft.get_leader() is not None:
        return True if members else None
    # A node that was removed while it was down never receives the entry that removes it.
    names = await leader_members(parts)
    return None if names is None else raft.node_id.key in names


async def _publish(parts: NodeParts, status: NodeStatus, in_directory: NodeStatus) -> None:
    changed, parts.actors.status = parts.actors.status is not status, status
    with suppress(OrbitError):  # the directory writes it again with its next keepalive
        await parts.directory.set_status(in_directory)
    if changed:
        await parts.actors.announce()
