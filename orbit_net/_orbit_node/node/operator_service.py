"""``orbit.node.OperatorService``: node status, listing and resolving transactions, and draining."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit_net._operations.service import CommonOperatorService
from orbit_net._orbit_node.node.checks import OrbitNodeChecks
from orbit_net._orbit_node.node.gates.proven_members import ProvenMembers
from orbit_net._orbit_node.node.peer_probe import PROGRESS_ONLY
from orbit_net._orbit_node.node.report import progress_of, report_of
from orbit_net._orbit_node.node.schemas import refresh_schemas
from orbit_net._orbit_node.node.shutdown import drain_warnings
from orbit_net.proto.orbit.node import (
    DrainRequest,
    DrainResponse,
    GetReportRequest,
    GetReportResponse,
)
from orbit_net.server import current_call

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._operations.traffic import LinkStates
    from orbit_net._operations.transactions import OpenTransactions
    from orbit_net._orbit_node.node.features.transactions import TransactionFeature
    from orbit_net._orbit_node.node.parts import NodeParts
    from orbit_net._orbit_node.node.readiness import Readiness


_EXPOSED: Final = "they can shut the node down and resolve in-doubt transactions"


class OperatorService(CommonOperatorService):
    """The administration service of a node. ``leave()`` starts the node's graceful shutdown."""

    def __init__(
        self,
        parts: NodeParts,
        readiness: Readiness,
        links: LinkStates,
        leave: Callable[[], object],
        transactions: Callable[[], TransactionFeature],
    ) -> None:
        security = parts.config.security
        super().__init__(OrbitNodeChecks(parts, readiness), parts.members.is_member, parts.members.addresses, security)
        self.exposed = _EXPOSED if security is None else None
        """The server's warning if unauthenticated peers can reach this service."""
        self._parts = parts
        self._readiness = readiness
        self._links = links
        self._leave = leave
        self._transactions = transactions
        self._members = ProvenMembers(parts)

    async def get_report(self, request: GetReportRequest) -> GetReportResponse:
        """Return the node's current status, or to a member that requests only that, its progress."""
        call = current_call()
        if PROGRESS_ONLY in call.metadata and self._members.find(call.peer) is not None:
            return progress_of(self._parts, self._readiness)
        return await super().get_report(request)

    async def _report(self, request: GetReportRequest) -> GetReportResponse:
        if request.refresh:
            await refresh_schemas(self._parts)
        return report_of(self._parts, self._readiness, self._links, uptime=self._uptime)

    def _open_transactions(self) -> OpenTransactions:
        return self._transactions().open_transactions

    async def drain(self, request: DrainRequest) -> DrainResponse:
        """Start a graceful shutdown, as SIGTERM does. The response warns if Raft has no quorum without this node."""
        self.check(changes=True)
        try:
            warnings = await drain_warnings(self._parts)
        finally:
            self._leave()  # also if the caller's deadline is shorter than the check
        return DrainResponse(warnings=warnings)
