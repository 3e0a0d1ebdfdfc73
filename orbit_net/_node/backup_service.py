"""The methods of ``orbit.node.HomesService`` by which ``orbit-net backup`` saves an embedded node."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net.proto.orbit.node import EmbeddedLayout, GetHomesResponse
from orbit_net.proto.orbit.node.services import HomesServiceBase

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._node.backup import NodeBackup
    from orbit_net._node.operator_service import EmbeddedOperatorService
    from orbit_net._node.topology import Topology
    from orbit_net.proto.orbit.node import BackupRequest, GetHomesRequest, StatePart
    from orbit_net.server import ServerStream


class BackupService(HomesServiceBase):
    """Has the access rules of ``operator``. A backup counts as a change: it pauses the node, and has all its data."""

    def __init__(
        self, topology: Topology, operator: EmbeddedOperatorService, new_backup: Callable[[], NodeBackup]
    ) -> None:
        self._topology = topology
        self._operator = operator
        self._new_backup = new_backup

    async def get_homes(self, request: GetHomesRequest) -> GetHomesResponse:
        """Return the nodes that a backup needs, and whether this one can send the group's snapshot."""
        self._operator.check(changes=False)
        topology, group = self._topology, self._operator.group_services
        has_other_voters = bool(topology.voters) and topology.own not in topology.voters
        layout = EmbeddedLayout(
            node=str(topology.own),
            hosts=sorted({str(host) for hosts in topology.hosts.values() for host in hosts}),
            has_group=group is not None or has_other_voters,
        )
        addresses = {str(node): address for node, address in self._operator.members.addresses().items()}
        return GetHomesResponse(
            embedded=layout, addresses=addresses, raft=group is not None, problem=self._operator.problem()
        )

    async def backup(self, stream: ServerStream[BackupRequest, StatePart]) -> None:
        """Take this node's part of a backup."""
        self._operator.check(changes=True)
        await self._new_backup().take(stream)
