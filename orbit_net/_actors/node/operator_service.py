"""``orbit.node.OperatorService``: node status, listing and resolving transactions, and draining."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Final

from orbit_net._actors.node.clock_check import CALLER_TIME, clock_warnings
from orbit_net._actors.node.gates.proven_members import ProvenMembers
from orbit_net._actors.node.peer_probe import PROGRESS_ONLY
from orbit_net._actors.node.report import progress_of, report_of
from orbit_net._actors.node.schemas import refresh_schemas
from orbit_net._actors.node.shutdown import drain_warnings
from orbit_net._transports.common.auth.cluster_security import trusts_loopback
from orbit_net._transports.common.auth.member_gate import check_authorized, is_member, operator_requirement
from orbit_net._transports.common.auth.member_gate import is_local as _is_local
from orbit_net.proto.orbit.node import (
    DrainRequest,
    DrainResponse,
    GetReportRequest,
    GetReportResponse,
    ListTransactionsRequest,
    ListTransactionsResponse,
    ResolveTransactionRequest,
    ResolveTransactionResponse,
)
from orbit_net.proto.orbit.node.services import OperatorServiceBase
from orbit_net.security import MemberGate
from orbit_net.server import current_call

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._actors.node.features.transactions import TransactionFeature
    from orbit_net._actors.node.parts import NodeParts
    from orbit_net._actors.node.readiness import Readiness
    from orbit_net._actors.node.report import LinkStates
    from orbit_net.net import Peer


_EXPOSED: Final = "they can shut the node down and resolve in-doubt transactions"


class OperatorService(OperatorServiceBase):
    """The administration service of a node. ``leave()`` starts the node's graceful shutdown.

    With a :class:`~orbit_net.security.ClusterSecurity`, its ``authorize`` callback checks each call, and a call that
    changes something must come from a member of the cluster or, with ``trust_loopback``, from this machine. Without
    it, there is no access control.
    """

    def __init__(
        self,
        parts: NodeParts,
        readiness: Readiness,
        links: LinkStates,
        leave: Callable[[], object],
        transactions: Callable[[], TransactionFeature],
    ) -> None:
        security = parts.config.security
        self.exposed = _EXPOSED if security is None else None
        """The server's warning if unauthenticated peers can reach this service."""
        self._cluster_tls = security and security.tls
        self._trusts_loopback = trusts_loopback(security)
        self._parts = parts
        self._readiness = readiness
        self._links = links
        self._leave = leave
        self._transactions = transactions
        self._gate = MemberGate(parts.node_id, parts.members.is_member, security)
        self._members = ProvenMembers(parts)
        self._began = time.monotonic()

    def check(self, *, changes: bool) -> None:
        """Raise PERMISSION_DENIED unless the caller is authorised."""
        check_authorized(self._gate, current_call())
        if changes:
            self.check_operator()

    def check_operator(self) -> None:
        """Raise PERMISSION_DENIED unless the caller may change the node."""
        peer = current_call().peer
        if not self.is_operator(peer):
            reason = f"this operation requires {operator_requirement(self._parts.config.security, peer)}"
            raise self._gate.refusal(peer, reason)

    def is_operator(self, peer: Peer) -> bool:
        """Return whether a peer may change the node, and read the state of its actors."""
        if self._trusts_loopback and _is_local(peer):
            return True
        return any(is_member(self._gate, peer, node) for node in self._parts.members.addresses())

    async def get_report(self, request: GetReportRequest) -> GetReportResponse:
        """Return the node's current status, or to a member that requests only that, its progress."""
        call = current_call()
        if PROGRESS_ONLY in call.metadata and self._members.find(call.peer) is not None:
            return progress_of(self._parts, self._readiness)
        self.check(changes=False)
        of_clock = clock_warnings(call.metadata.get(CALLER_TIME), time.time())  # before any wait
        if request.refresh:
            await refresh_schemas(self._parts)
        report = report_of(self._parts, self._readiness, self._links, uptime=time.monotonic() - self._began)
        report.warnings += of_clock
        return report

    async def list_transactions(self, request: ListTransactionsRequest) -> ListTransactionsResponse:
        """List the transactions that have not ended here."""
        self.check(changes=False)
        return self._transactions().list_transactions(request)

    async def resolve_transaction(self, request: ResolveTransactionRequest) -> ResolveTransactionResponse:
        """Commit or abort an in-doubt transaction.

        Fails with NOT_FOUND if it is not in doubt here, and with FAILED_PRECONDITION if its coordinator responds.
        """
        self.check(changes=True)
        return await self._transactions().resolve_transaction(request)

    async def drain(self, request: DrainRequest) -> DrainResponse:
        """Start a graceful shutdown, as SIGTERM does. The response warns if Raft has no quorum without this node."""
        self.check(changes=True)
        try:
            warnings = await drain_warnings(self._parts)
        finally:
            self._leave()  # also if the caller's deadline is shorter than the check
        return DrainResponse(warnings=warnings)
