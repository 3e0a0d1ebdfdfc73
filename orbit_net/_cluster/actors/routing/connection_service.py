"""The gRPC service ``orbit.shared.ConnectionService``: reports a node's ID and streams actor invocations."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, Final

from grpclib.const import Status
from grpclib.exceptions import GRPCError

from orbit_net._base.aio.tasks import Signal, TaskOwner
from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._base.public import set_module
from orbit_net._base.validation import instance, whole
from orbit_net._cluster.actors.actor_type import unwrapped
from orbit_net._cluster.actors.failure import failure_of, is_declared
from orbit_net._cluster.actors.links.handshake import DRAINED, INTRODUCES, STAYS
from orbit_net._cluster.actors.links.memory_quota import MOST_UNANSWERED, Budget
from orbit_net._cluster.actors.links.session import Session
from orbit_net._cluster.actors.routing.announcement import announcement
from orbit_net._cluster.auth.member_gate import MemberGate, check_authorized, check_claim, is_member
from orbit_net.errors import DecodeError
from orbit_net.model import (
    AddressableReferenceConverter,
    Failure,
    InfoRequest,
    InfoResponse,
    Invocation,
    InvocationConverter,
    InvocationFailure,
    InvocationValue,
    NodeIdConverter,
    NodeStatus,
    NodeStatusConverter,
)
from orbit_net.proto.orbit.shared import ConnectionInfoRequestProto, ConnectionInfoResponseProto, InvocationRequestProto
from orbit_net.proto.orbit.shared.services import ConnectionServiceBase
from orbit_net.security import ClusterSecurity
from orbit_net.server import current_call

if TYPE_CHECKING:
    from orbit_net._cluster.actors.links.inbound_request import Received
    from orbit_net._cluster.actors.links.session import Receive
    from orbit_net._cluster.actors.links.wire_message import WireMessage
    from orbit_net._cluster.actors.routing.announcement import Inquiry
    from orbit_net._cluster.actors.routing.deadlock import DeadlockDetector
    from orbit_net._cluster.actors.routing.handover import Handover
    from orbit_net._cluster.directory.lookup import Lookup
    from orbit_net.model import NodeId
    from orbit_net.proto.orbit.shared import MessageProto, ReachQueryProto, ReachReportProto
    from orbit_net.server import ServerStream

    ReportReach = Callable[[ServerStream[Any, Any], NodeId, ReachQueryProto], ReachReportProto | None]


Invoke = Callable[[InvocationRequestProto], Awaitable[str]]
"""A function that runs one invocation and returns its result as JSON, or raises :class:`InvocationFailed`."""

_log = logging.getLogger("orbit_net.messaging")

_EXPOSED: Final = "they may invoke any actor"
_NODE_EXPOSED: Final = "they can invoke any actor and, by claiming a node's ID, redirect actor lookups"


@set_module("orbit_net.messaging")
class OrbitConnectionService(ConnectionServiceBase):
    """The gRPC service that receives streams of actor invocations from other nodes, and reports this node's ID.

    Each invocation is passed to ``invoke``. Invocations run concurrently and are answered in any order, by
    ``message_id``. An unexpected exception is logged, and the caller gets only its type; KeyboardInterrupt and
    SystemExit propagate. The ``service`` of an :class:`~orbit_net.messaging.ActorNode` is a subclass that also forwards
    invocations to other nodes.

    Args:
        node_id: This node's ID.
        invoke: Runs one invocation.
        max_in_flight: Maximum concurrent invocations per stream. Beyond it, reading pauses (backpressure).
        max_message: Maximum bytes of the arguments and of the result. The default is below gRPC's usual 4 MiB, since an
            oversized message would end the whole stream.
        max_unanswered: Memory limit in bytes for the unanswered invocations of all peers together.
        security: Authenticates nodes and authorizes invocations.
    """

    def __init__(
        self,
        node_id: NodeId,
        invoke: Invoke,
        *,
        max_in_flight: int = 256,
        max_message: int = 4_000_000,
        max_unanswered: int = MOST_UNANSWERED,
        security: ClusterSecurity | None = None,
    ) -> None:
        instance("security", security, ClusterSecurity)
        whole("max_unanswered", max_unanswered, 1)
        self._cluster_tls = security and security.tls
        self.exposed = None if security is not None else _EXPOSED
        """The warning that a server logs if unauthenticated peers can reach this service, or None."""
        self._node_id = node_id
        self._invoke = invoke
        self._gate = MemberGate(node_id, None, security)  # without a member list, all peers are clients
        self._routes = False
        self._budget = Budget(max_unanswered)
        self._max_in_flight = max_in_flight
        self._max_message = max_message
        self._sessions: dict[Session, None] = {}  # an ordered set
        self._finishing = False

    async def get_connection_info(self, request: ConnectionInfoRequestProto) -> ConnectionInfoResponseProto:
        """Return this node's ID."""
        return ConnectionInfoResponseProto(node_id=NodeIdConverter.to_proto(self._node_id))

    async def open_stream(self, stream: ServerStream[MessageProto, MessageProto]) -> None:
        """Serve a peer's stream of actor invocations until the peer half-closes it and all are answered."""
        async with TaskOwner("a stream") as tasks:

            def receive(message: WireMessage, received: Received) -> None:
                if isinstance(message.content, Invocation):
                    tasks.start_soon(self._run, message.content, received)
                else:
                    answer_about(self._node_id, message, received)

            await self._serve(stream, receive)

    async def _serve(self, stream: ServerStream[MessageProto, MessageProto], receive: Receive) -> None:
        session = Session(
            self._node_id,
            stream,
            receive,
            gate=self._gate,
            budget=self._budget,
            routes=self._routes,
            limit=self._max_in_flight,
            max_message=self._max_message,
        )
        stream.on_drain(session.finish)
        # Some clients, such as tonic's, wait for the response headers before they send their first message.
        await stream.send_initial_metadata(metadata=None if stream.headers_sent else {DRAINED: INTRODUCES})
        if self._finishing:
            session.finish()
        self._sessions[session] = None
        try:
            await session.run()
            # Set this only after a clean finish: it assures the peer that unanswered messages were never read.
            stream.trailing_metadata = {DRAINED: "drained"}
        finally:
            self._sessions.pop(session, None)

    def finish(self) -> None:
        """Start a graceful shutdown of all current and future streams of actor invocations. Does not wait.

        Each stream ends once its accepted invocations are answered. Invocations that arrive meanwhile are rejected
        without running. The stream's trailing metadata tells the peer that any invocation without a response did not
        run.
        """
        self._finishing = True
        for session in list(self._sessions):
            session.finish()

    async def _run(self, invocation: Invocation, received: Received) -> None:
        try:
            if invocation.wrapped:
                invocation = unwrapped(invocation)
            value: object = await self._invoke(InvocationConverter.to_proto(invocation))
            if not isinstance(value, str):
                raise TypeError(
                    f"the invoke callback must return the actor's result as a JSON str, not {type(value).__name__}"
                )
            received.answer(InvocationValue(value))
        except BaseException as error:  # noqa: BLE001 - an actor may raise anything
            reraise_fatal(error)
            if not is_declared(error):
                _log.error("the invocation of %s failed", invocation.method, exc_info=True)
            received.answer(failure_of("the invocation", error))

    def __repr__(self) -> str:
        return f"<{type(self).__name__} of {self._node_id}, {len(self._sessions)} streams>"


def answer_about(node_id: NodeId, message: WireMessage, received: Received) -> None:
    """Respond to a message that is not an invocation: an info request gets the node ID, and a response is ignored."""
    if isinstance(message.content, InfoRequest):
        received.answer(InfoResponse(node_id))
        return
    if not isinstance(message.content, (Failure, InfoResponse, InvocationFailure, InvocationValue)):
        received.answer(Failure("unsupported message type"))
        return
    _log.debug("%s ignored a response on an actor invocation stream: it matches no request", node_id)
    received.answer(None)


class NodeService(OrbitConnectionService):
    """The connection service of an actor node. It passes every message to ``receive`` for routing.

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
        self.has_waiting_peer = False
        """Whether a node has sent such a query since then."""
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
            if is_waiting_peer:
                self.has_waiting_peer = True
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
