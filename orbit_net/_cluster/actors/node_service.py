"""An actor node's ``orbit.shared.ConnectionService``, extended with invocation routing and node status queries."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from grpclib.const import Status
from grpclib.exceptions import GRPCError

from orbit_net._base.aio.tasks import Signal
from orbit_net._cluster.actors.announcement import announcement
from orbit_net._cluster.actors.connection_service import OrbitConnectionService
from orbit_net._cluster.actors.handshake import DRAINED, STAYS
from orbit_net._cluster.auth.member_gate import MemberGate, check_authorized, check_claim
from orbit_net.errors import DecodeError
from orbit_net.model import AddressableReferenceConverter, NodeIdConverter, NodeStatus, NodeStatusConverter
from orbit_net.server import current_call

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._cluster.actors.announcement import Inquiry
    from orbit_net._cluster.actors.deadlock import DeadlockDetector
    from orbit_net._cluster.actors.handover import Handover
    from orbit_net._cluster.actors.session import Receive
    from orbit_net._cluster.directory.lookup import Lookup
    from orbit_net.model import NodeId
    from orbit_net.proto.orbit.shared import (
        ConnectionInfoRequestProto,
        ConnectionInfoResponseProto,
        MessageProto,
    )
    from orbit_net.security import ClusterSecurity
    from orbit_net.server import ServerStream


_EXPOSED: Final = "they can invoke any actor and, by claiming a node's ID, redirect actor lookups"


class NodeService(OrbitConnectionService):
    """The connection service of an actor node. It passes every message to the node for routing.

    ``status`` returns the node's status. Without ``security``, ``inquiry`` verifies the statuses that peers announce.
    """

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
            self.exposed = _EXPOSED
        self._gate = MemberGate(node_id, directory.knows, security)
        self._directory = directory
        self._receive = receive
        self._status = status
        self._inquiry = None if security is not None else inquiry
        self._handover = handover
        self._deadlocks = deadlocks
        self._routes = True
        self._ended = Signal()

    async def get_connection_info(self, request: ConnectionInfoRequestProto) -> ConnectionInfoResponseProto:
        """Return this node's ID and status and what else a peer requests; record the status that a peer announces."""
        call = current_call()
        announced = announcement(call.metadata)
        try:
            source = None if request.source is None else NodeIdConverter.from_proto(request.source)
            activating = list(map(AddressableReferenceConverter.from_proto, request.activating))
        except DecodeError as error:
            raise GRPCError(Status.INVALID_ARGUMENT, str(error)) from None
        is_member = check_claim(self._gate, call, source)
        if announced is not None and check_claim(self._gate, call, announced[0]):  # ignore those of clients
            await self._on_announcement(*announced)
        elif not is_member:
            check_authorized(self._gate, call)
        info = await super().get_connection_info(request)
        info.status = NodeStatusConverter.to_proto(self._status())
        if source is not None and activating and announced is None:
            info.hosted, info.stands_in = self._handover.respond(source, activating, is_member=is_member)
        if request.waits and is_member:
            info.waits = self._deadlocks.report()
        return info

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
            if self._status() is NodeStatus.ACTIVE:  # only its server drains: the actors are still here
                stream.trailing_metadata = {DRAINED: "drained", STAYS: "true"}
        finally:
            self._ended.set()

    async def wait_finished(self) -> None:
        """Wait until no stream is open."""
        while self._sessions:
            await self._ended.wait()


async def _unused_invoke(request: object) -> str:
    raise AssertionError("unreachable: the node handles every message itself")
