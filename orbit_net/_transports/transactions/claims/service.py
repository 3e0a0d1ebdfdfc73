"""The gRPC service that answers the claims of a node's peers."""

from __future__ import annotations

from functools import cached_property
from typing import TYPE_CHECKING

from grpclib.exceptions import GRPCError

from orbit_net._transports.common.auth.member_gate import MemberGate
from orbit_net._transports.transactions.claims.claim import claim_from_proto
from orbit_net.errors import DecodeError, StorageError
from orbit_net.proto.orbit.embedded import ClaimResponse, NodeDescription
from orbit_net.proto.orbit.embedded.services import ClaimServiceBase
from orbit_net.server import current_call
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from orbit_net._node.folder import DataFolder
    from orbit_net._node.topology import Topology
    from orbit_net._transports.transactions.claims.record import ClaimRecord
    from orbit_net.model import NodeId
    from orbit_net.proto.orbit.embedded import Claim, Route
    from orbit_net.security import ClusterSecurity


class ClaimService(ClaimServiceBase):
    """The service of a node whose ``storage`` is a folder, or the connection string of a shared log.

    Attributes:
        group_members: Returns the members of the node's Raft group.
        on_peer_start: Called with a peer that is about to listen.
    """

    def __init__(self, topology: Topology, storage: DataFolder | str, security: ClusterSecurity | None) -> None:
        self.group_members: Callable[[], Collection[str]] = tuple
        self.on_peer_start: Callable[[NodeId], None] = lambda peer: None
        self._topology = topology
        self._storage = storage
        self._peers = {str(peer): peer for peer in topology.others}
        self._gate = MemberGate(topology.own, topology.addresses.__contains__, security)

    @cached_property
    def record(self) -> ClaimRecord:
        """The claims that this node has accepted."""
        from orbit_net._transports.transactions.claims.record import ClaimRecord  # noqa: PLC0415 - only beside transactions

        return ClaimRecord(self._topology, self._storage)

    async def check_claim(self, request: Claim) -> ClaimResponse:
        """Return the objection to a peer's claim. Any error leaves that peer waiting."""
        peer = self._authenticate(request.route)
        try:
            objection = await self.record.check(claim_from_proto(request, str(peer)))
        except DecodeError as error:
            raise GRPCError(Status.INVALID_ARGUMENT, str(error)) from error
        except StorageError as error:
            raise GRPCError(Status.UNAVAILABLE, str(error)) from error
        if objection is None and request.is_starting:
            self.on_peer_start(peer)
        return ClaimResponse(objection=objection or "")

    async def describe(self, request: Route) -> NodeDescription:
        """Return the members of this node's Raft group, and the actor types that it hosts."""
        self._authenticate(request)
        return NodeDescription(members=sorted(self.group_members()), actor_types=self._topology.hosted_types)

    def _authenticate(self, route: Route | None) -> NodeId:
        own = self._topology.own
        if route is None or route.callee != str(own):
            raise GRPCError(Status.FAILED_PRECONDITION, f"{own} responds at this address: correct the caller's peers")
        if route.caller not in self._peers:
            text = f"the caller is not among the other peers of {own}: add it there, and restart {own.key}"
            raise GRPCError(Status.PERMISSION_DENIED, text)
        self._gate.check(current_call(), self._peers[route.caller])
        return self._peers[route.caller]
