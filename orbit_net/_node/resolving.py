"""Ends the transactions whose coordinator has lost its log.

Only a participant that has committed still shows a decision to commit. So a transaction commits if any host reports
that, and aborts if all of them respond and none does. Each host that applies this rule reaches the same outcome.
"""

from __future__ import annotations

from itertools import chain
from typing import TYPE_CHECKING, Final

from orbit_net.errors import OrbitError, TransactionRefused
from orbit_net.proto.orbit.transactions import TransactionStatusRequest
from orbit_net.proto.orbit.transactions.services import TransactionServiceStub
from orbit_net.transactions import TransactionIdConverter, TransactionStateConverter

if TYPE_CHECKING:
    from orbit_net._node.topology import Topology
    from orbit_net.model import NodeId
    from orbit_net.transactions import TransactionId, TransactionNode

_TIMEOUT: Final = 10.0
"""Seconds for the status query to one node, which may have to ask its database."""


async def resolve_lost(topology: Topology, node: TransactionNode, coordinator: NodeId) -> dict[TransactionId, bool]:
    """End the transactions of ``coordinator`` that are in doubt on ``node``. Return whether each has committed."""
    witnesses = set(chain(*topology.hosts.values()))
    if coordinator in topology.addresses:  # one that is only down may still have its decisions
        witnesses.add(coordinator)
    outcomes = {}
    for identity in node.service.in_doubt_transactions:
        if identity.coordinator == coordinator:
            commits = [await _has_committed(topology, node, peer, identity) for peer in sorted(witnesses)]
            await node.service.resolve(identity, commit=any(commits), reason="its coordinator has lost its log")
            outcomes[identity] = any(commits)
    return outcomes


async def _has_committed(topology: Topology, node: TransactionNode, peer: NodeId, identity: TransactionId) -> bool:
    request = TransactionStatusRequest(transaction_id=TransactionIdConverter.to_proto(identity))
    try:
        connection = await node.sender.pool.get_connection(str(topology.addresses[peer]))
        response = await TransactionServiceStub(connection).get_transaction_status(request, timeout=_TIMEOUT)
    except OrbitError as error:
        raise TransactionRefused(
            f"cannot resolve {identity} without {peer}, which may know of its commit. Start that node, with its folder "
            f"if it has one, and try again: {error}",
            retryable=True,
        ) from error
    if not response.found or response.state is None:
        return False
    return TransactionStateConverter.from_proto(response.state).kind.commits
