"""The gRPC service that answers the claims of a node's peers."""

from __future__ import annotations

from dataclasses import replace
from functools import cached_property
from typing import TYPE_CHECKING

from grpclib.exceptions import GRPCError

from orbit_net._transports.common.auth.member_gate import MemberGate
from orbit_net._transports.transactions.claims.claim import claim_from_proto
from orbit_net.errors import ConfigurationError, DecodeError, StorageError
from orbit_net.model import NodeId
from orbit_net.proto.orbit.embedded import ClaimResponse, NodeDescription, Placement
from orbit_net.proto.orbit.embedded.services import ClaimServiceBase
from orbit_net.server import current_call
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection
    from pathlib import Path

    from orbit_net._transports.transactions.claims.peers import Peers
    from orbit_net._transports.transactions.claims.record import ClaimRecord
    from orbit_net._transports.transactions.replicated.actors import ReplicatedActors
    from orbit_net.proto.orbit.embedded import Claim, Route
    from orbit_net.security import ClusterSecurity


class ClaimService(ClaimServiceBase):
    """The service of a node whose ``storage`` returns the directory of its vote log, or is the URL of a shared log.

    A node whose list is not fixed also responds to an unlisted caller, which may be a host that it does not use. It
    stores no such claim.

    ``actors`` are the node's replicated actors. ``members`` returns the members of its Raft group, if it has no actors.
    ``own_objection`` returns why the node's own states contradict its list, which no new host may then rely on.

    Attributes:
        on_peer_start: Called with a peer that is about to listen.
    """

    def __init__(
        self,
        peers: Peers,
        storage: Callable[[], Path] | str,
        security: ClusterSecurity | None,
        actors: ReplicatedActors | None = None,
        members: Callable[[], Collection[str]] = tuple,
        own_objection: Callable[[], Awaitable[str | None]] | None = None,
    ) -> None:
        self._members = members if actors is None else actors.group.members
        self._replicated_types = () if actors is None else actors.types
        self._moving_types = frozenset() if actors is None else actors.moving
        self.on_peer_start: Callable[[NodeId], None] = lambda peer: None
        self._own_objection = own_objection
        self._peers = peers
        self._storage = storage
        self._gate = None if security is None else MemberGate(peers.own, lambda node: True, security)

    @cached_property
    def record(self) -> ClaimRecord:
        """The claims that this node has accepted."""
        from orbit_net._transports.transactions.claims.record import ClaimRecord  # noqa: PLC0415 - only beside transactions

        return ClaimRecord(self._peers, self._storage, self._replicated_types)

    async def check_claim(self, request: Claim) -> ClaimResponse:
        """Return the objection to a peer's claim. Any error leaves that peer waiting."""
        peer = self._authenticate(request.route)
        try:
            claim = claim_from_proto(request, str(peer))
            if peer not in self._peers.addresses:
                claim = replace(claim, is_binding=False)
            objection = None
            if self._own_objection is not None and claim.stored_types - claim.recorded_types:
                objection = await self._own_objection()
            objection = objection or await self.record.check(claim)
        except DecodeError as error:
            raise GRPCError(Status.INVALID_ARGUMENT, str(error)) from error
        except StorageError as error:
            raise GRPCError(Status.UNAVAILABLE, str(error)) from error
        if objection is None and request.is_starting:
            self.on_peer_start(peer)
        return ClaimResponse(objection=objection or "")

    async def describe(self, request: Route) -> NodeDescription:
        """Return the members of this node's Raft group, its actor types, and what it knows of others' states."""
        self._authenticate(request)
        hosted = [actor_type for actor_type, nodes in self._peers.hosts.items() if self._peers.own in nodes]
        return NodeDescription(
            members=sorted(self._members()),
            actor_types=hosted,
            replicated_types=sorted(self._replicated_types),
            stored=await self._stored(request.actor_types) if request.actor_types else [],
        )

    async def _stored(self, actor_types: Collection[str]) -> list[Placement]:
        moving = set(self._moving_types)
        try:
            judge = await self.record.read()
        except StorageError as error:
            raise GRPCError(Status.UNAVAILABLE, str(error)) from error
        placements = []
        for actor_type in actor_types:
            own = [judge.name] if actor_type in moving else []
            placements.append(Placement(actor_type=actor_type, hosts=sorted({*judge.recorded_hosts(actor_type), *own})))
        return placements

    def _authenticate(self, route: Route | None) -> NodeId:
        own = self._peers.own
        if route is None or route.callee != str(own):
            raise GRPCError(Status.FAILED_PRECONDITION, f"{own} responds at this address: correct the caller's peers")
        try:
            caller = NodeId.parse(route.caller)
        except ConfigurationError:
            caller = own
        if caller == own or (self._peers.is_fixed and caller not in self._peers.addresses):
            text = f"the caller is not among the other peers of {own}: add it there, and restart {own.key}"
            raise GRPCError(Status.PERMISSION_DENIED, text)
        if self._gate is not None:
            self._gate.check(current_call(), caller)
        return caller
