"""Logs the mistakes in a node's arguments that only a peer can reveal. Otherwise they would show as timeouts."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._base.log.escape import printable
from orbit_net._base.log.rate_limit import OUTAGE
from orbit_net.errors import OrbitError, RpcError
from orbit_net.status import Status

if TYPE_CHECKING:
    from orbit_net._node.topology import Topology
    from orbit_net._transports.transactions.claims.client import ClaimClient
    from orbit_net.model import NodeId

_FIRST_PAUSE: Final = 1.0
"""Seconds before a peer that is down is called again. They double, up to the interval of warnings."""

_log: Final = logging.getLogger("orbit_net.node")


async def check_peer(topology: Topology, client: ClaimClient, peer: NodeId) -> None:
    """Call a peer until it shows no mistake. The transports report one that is down."""
    pause = _FIRST_PAUSE
    while True:
        try:
            mistake = await _find_mistake(topology, client, peer)
        except OrbitError:
            pause = min(2 * pause, OUTAGE)
        else:
            if mistake is None:
                return
            _log.warning("%s cannot work with %s at %s: %s", topology.own, peer, topology.addresses[peer], mistake)
            pause = OUTAGE
        await anyio.sleep(pause)


async def _find_mistake(topology: Topology, client: ClaimClient, peer: NodeId) -> str | None:
    try:
        description = await client.describe(peer)
    except RpcError as error:
        if error.status not in (Status.FAILED_PRECONDITION, Status.PERMISSION_DENIED):
            raise
        return printable(error.message or error.status.name)
    if description is None:
        return None
    expected = {actor_type for actor_type, hosts in topology.hosts.items() if peer in hosts}
    if missing := sorted(expected.difference(description.actor_types)):
        return f"it does not host {', '.join(map(repr, missing))}. Give it those participants, and the same hosts"
    return None
