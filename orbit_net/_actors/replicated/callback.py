"""Keeps the invocations of the group's actor classes from the ``invoke`` of a voter that lacks them."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from orbit_net._actors.replicated.rows import CODE, RECORD
from orbit_net._actors.state.ids import id_of
from orbit_net._actors.state.store import MAX_ID, SCHEMAS
from orbit_net._base.lru import BoundedDict
from orbit_net._base.strict_json import read_own_json
from orbit_net._transports.streams.connection_service import OrbitConnectionService
from orbit_net.model import AddressableReference, Failure, NoKey

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._transports.raft.node import RaftNode
    from orbit_net._transports.streams.connection_service import Start
    from orbit_net._transports.streams.inbound_request import Received
    from orbit_net._transports.streams.wire_message import WireMessage
    from orbit_net.model import Invocation
    from orbit_net.security import ClusterSecurity


class CallbackService(OrbitConnectionService):
    """Passes invocations to ``invoke``, unless a voter of ``node``'s group has their class."""

    def __init__(self, node: RaftNode, invoke: Any, security: ClusterSecurity | None) -> None:
        super().__init__(node.node_id, invoke, security=security)
        self._raft = node
        self._schema_rows: BoundedDict[str, str] = BoundedDict(256)

    def _is_class(self, actor_type: str) -> bool:
        if len(actor_type) > MAX_ID:
            return False
        row = self._schema_rows.get(actor_type)
        if row is None:
            row = RECORD + SCHEMAS + id_of(AddressableReference(actor_type, NoKey()))
            self._schema_rows[actor_type] = row
        table = self._raft.system.table
        if row not in table:  # hot path: no class has ever had this name
            return False
        voters = self._raft.started().core.log.membership.voters
        return any(actor_type in read_own_json(table.get(CODE + voter, "{}")) for voter in voters)

    def _class_starter(self, start: Callable[..., None]) -> Start:
        """Return the function that takes the invocations of classes on one stream. A client then tries another node."""
        return lambda message, invocation, received: received.answer(Failure(f"{self._node_id} has no actor classes"))

    def _starter(self, start: Callable[..., None]) -> Start:
        start_class = self._class_starter(start)

        def start_invocation(message: WireMessage, invocation: Invocation, received: Received) -> None:
            if self._is_class(invocation.reference.addressable_type):
                start_class(message, invocation, received)
            else:
                start(self._run, message, invocation, received)

        return start_invocation
