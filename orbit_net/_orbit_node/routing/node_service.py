"""The connection service of an actor node, which routes invocations and answers its peers' queries."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from grpclib.const import Status
from grpclib.exceptions import GRPCError

from orbit_net._base.aio.tasks import Signal
from orbit_net._orbit_node.routing.announcement import announcement
from orbit_net._transports.common.auth.member_gate import MemberGate, check_authorized, check_claim, is_member
from orbit_net._transports.streams.connection_service import OrbitConnectionService
from orbit_net._transports.streams.handshake import DRAINED, STAYS
from orbit_net.errors import DecodeError
from orbit_net.model import (
    AddressableReferenceConverter,
    NodeId,
    NodeIdConverter,
    NodeStatus,
    NodeStatusConverter,
)
from orbit_net.proto.orbit.shared import ConnectionInfoRequestProto, ConnectionInfoResponseProto
from orbit_net.server import current_call

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._orbit_node.routing.announcement import Inquiry
    from orbit_net._orbit_node.routing.deadlock import DeadlockDetector
    from orbit_net._orbit_node.routing.handover import Handover
    from orbit_net._transports.common.directory.lookup import Lookup
    from orbit_net._transports.streams.session import Receive
    from orbit_net.proto.orbit.shared import MessageProto, ReachQueryProto, ReachReportProto
    from orbit_net.security import ClusterSecurity
    from orbit_net.server import ServerStream

    ReportReach = Callable[[ServerStream[Any, Any], NodeId, ReachQueryProto], ReachReportProto | None]


_NODE_EXPOSED: Final = "they can invoke any actor and, by claiming a node's ID, redirect actor lookups"


class NodeService(OrbitConnectionService):
    """The connection service of an actor node. It passes every message to ``receive`` for routing.

    ``status`` returns the node's status. Without ``security``, ``inquiry`` verifies the statuses that peers announce.
    """

    _runs_users_code = False  # actors run in tasks of their own

    def __init__(
        self,
        node_id: NodeId,
        directory: Lookup,
        receive: Receive,
        status: Callable[[], NodeStatus],
        inquiry: Inquiry,
        *,
        handover: Handover,
        deadlocks: DeadlockDetector,
        max_in_flight: int,
        max_message: int,
        max_unanswered: int,
        security: ClusterSecurity | None,
    ) -> None:
        super().__init__(
            node_id,
            _unused_invoke,
            max_in_flight=max_in_flight,
            max_message=max_message,
            max_unanswered=max_unanswered,
            security=security,
        )
        if security is None:
            self.exposed = _NODE_EXPOSED
        self._gate = MemberGate(node_id, directory.knows, security)
        self._any_node = MemberGate(node_id, lambda _: True, security)
        """Also admits a draining peer that has left the directory."""
        self._directory = directory
        self._receive = receive
        self._status = status
        self._inquiry = None if security is not None else inquiry
        self._handover = handover
        self._deadlocks = deadlocks
        self._routes = True
        self._ended = Signal()
        self.is_leaving = False
        """Whether peers that shut down must wait for this node, although it is still ACTIVE for its last handlers.

        Their queries have a source and no actors. Those that affect routing get the actual status.
        """
        self.last_peers: set[NodeId] = set()
        """The members at the start of the shutdown. ``authorize`` does not deny their queries once they have left."""
        self.report_reach: ReportReach | None = None
        """Responds to a member's reachability query, and returns None for any other caller."""

    async def get_connection_info(self, request: ConnectionInfoRequestProto) -> ConnectionInfoResponseProto:
        """Return this node's ID and status and what else a peer requests; record the status that a peer announces."""
        call = current_call()
        announced = announcement(call.metadata)
        try:
            source = None if request.source is None else NodeIdConverter.from_proto(request.source)
            activating = list(map(AddressableReferenceConverter.from_proto, request.activating))
        except DecodeError as error:
            raise GRPCError(Status.INVALID_ARGUMENT, str(error)) from None
        if request.reach is not None and source is not None and self.report_reach is not None:
            # It has its own list of members, which includes those without a lease.
            report = self.report_reach(call, source, request.reach)
            if report is not None:
                own, status = NodeIdConverter.to_proto(self._node_id), NodeStatusConverter.to_proto(self._status())
                return ConnectionInfoResponseProto(node_id=own, status=status, reach=report)
        from_member = check_claim(self._gate, call, source)
        is_status_query = not (activating or request.waits or request.reach is not None)
        is_waiting_peer = self.is_leaving and is_status_query and self._is_node(call, source)
        if announced is not None and check_claim(self._gate, call, announced[0]):  # ignore those of clients
            await self._on_announcement(*announced)
        elif not from_member and not (is_waiting_peer and source in self.last_peers):
            check_authorized(self._gate, call)
        info = await super().get_connection_info(request)
        own_status = self._status()
        if self.is_leaving and own_status is NodeStatus.ACTIVE and source is not None and not activating:
            own_status = NodeStatus.DRAINING
        info.status = NodeStatusConverter.to_proto(own_status)
        if source is not None and activating and announced is None:
            info.hosted, info.stands_in = self._handover.respond(source, activating, is_member=from_member)
        if request.waits and from_member:
            info.waits = self._deadlocks.report()
        return info

    def _is_node(self, call: ServerStream[Any, Any], source: NodeId | None) -> bool:
        return source is not None and is_member(self._any_node, call.peer, source)

    async def _on_announcement(self, node_id: NodeId, status: NodeStatus) -> None:
        if self._directory.leased:
            return  # a directory with leases is authoritative
        if self._inquiry is None:
            self._directory.node_status(node_id, status)
        else:
            await self._inquiry.look(node_id)

    async def open_stream(self, stream: ServerStream[MessageProto, MessageProto]) -> None:
        """Serve one peer's stream until it half-closes or this node drains, and its requests are answered."""
        try:
            await self._serve(stream, self._receive)
        finally:
            self._ended.set()

    def _trailers(self) -> dict[str, str]:
        if self._status() is NodeStatus.ACTIVE:  # only its server drains: the actors are still here
            return {DRAINED: "drained", STAYS: "true"}
        return super()._trailers()

    async def wait_finished(self) -> None:
        """Wait until no stream is open."""
        while self._sessions:
            await self._ended.wait()


async def _unused_invoke(request: object) -> str:
    raise AssertionError("unreachable: the node handles every message itself")
