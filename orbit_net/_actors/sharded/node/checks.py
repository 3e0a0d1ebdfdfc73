"""Publishes for the metrics what ``orbit-net status`` shows: whether a node is serving, and can reach its peers."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._base.observe.subjects import subject_ended
from orbit_net._base.observe.topics import observed
from orbit_net.model import NodeStatus

if TYPE_CHECKING:
    from orbit_net._actors.sharded.node.parts import NodeParts
    from orbit_net._actors.sharded.node.readiness import Readiness

_INTERVAL: Final = 1.0
"""Seconds between events, as for the checks of the state store. An observer may start at any time."""


async def publish_checks(parts: NodeParts, readiness: Readiness) -> None:
    """Emit a ``NodeChecked`` periodically, until cancelled."""
    from orbit_net._base.observe.actors import NodeChecked  # noqa: PLC0415 - importing a node does not need it

    try:
        while True:
            if observed.actors is not None:
                event = NodeChecked(
                    node=str(parts.node_id),
                    serves=readiness.serves,
                    unreachable=parts.reach.withdrawn,
                    failing_peers=_failing_peers(parts),
                    missing_voters=_missing_voters(parts),
                )
                observed.actors.tell(event)
            await anyio.sleep(_INTERVAL)
    finally:
        subject_ended("node", str(parts.node_id))


def _failing_peers(parts: NodeParts) -> int:
    """Return the number of peers to which connections fail, except those that the directory knows to be stopped."""
    directory = parts.directory
    return sum(directory.trouble is not None or directory.knows(peer) for peer in parts.reach.faults)


def _missing_voters(parts: NodeParts) -> int:
    """Return the number of other voters that the directory does not list as running."""
    if parts.directory.trouble is not None:  # its list is empty or outdated
        return 0
    voters = {voter for feature in parts.features for voter in feature.voters()}
    running = {info.id for info in parts.directory.nodes if info.status is not NodeStatus.STOPPED}
    return len(voters - running - {parts.node_id})
