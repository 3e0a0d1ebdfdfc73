"""``orbit.node.OperatorService`` as far as all nodes share it: its access rules, the report and the transactions."""

from __future__ import annotations

import time
from abc import abstractmethod
from math import inf
from typing import TYPE_CHECKING, Any

from grpclib.exceptions import GRPCError

from orbit_net._base.contracts import approves
from orbit_net._operations.checks import NodeChecks
from orbit_net._operations.clock_check import CALLER_TIME, clock_warnings
from orbit_net._transports.common.auth.cluster_security import trusts_loopback
from orbit_net._transports.common.auth.member_gate import check_authorized, is_local, is_member, operator_requirement
from orbit_net.model import NodeId
from orbit_net.proto.orbit.node.services import OperatorServiceBase
from orbit_net.security import MemberGate
from orbit_net.server import current_call
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from orbit_net._operations.checks import CheckedNode
    from orbit_net._operations.transactions import OpenTransactions
    from orbit_net.net import Peer
    from orbit_net.proto.orbit.node import (
        ChangeGroupRequest,
        ChangeGroupResponse,
        GetReportRequest,
        GetReportResponse,
        ListTransactionsRequest,
        ListTransactionsResponse,
        ResolveTransactionRequest,
        ResolveTransactionResponse,
    )
    from orbit_net.security import ClusterSecurity
    from orbit_net.server import ServerStream


class CommonOperatorService(OperatorServiceBase):
    """The base of a node's administration service. ``knows`` and ``listed`` test and list the cluster's members.

    With a :class:`~orbit_net.security.ClusterSecurity`, its ``authorize`` callback checks each call, and a call that
    changes something must come from a member of the cluster or, with ``trust_loopback``, from this machine. Without
    it, there is no access control.

    The node must start ``checks`` once it listens.
    """

    def __init__(
        self,
        node: CheckedNode,
        knows: Callable[[NodeId], bool],
        listed: Callable[[], Iterable[NodeId]],
        security: ClusterSecurity | None,
    ) -> None:
        self.checks = NodeChecks(node)
        self._security = security
        self._cluster_tls = security and security.tls
        self._trusts_loopback = trusts_loopback(security)
        self._gate = MemberGate(node.node_id, knows, security)
        self._listed = listed
        self._began = time.monotonic()

    @property
    def _uptime(self) -> float:
        return time.monotonic() - self._began

    @abstractmethod
    async def _report(self, request: GetReportRequest) -> GetReportResponse:
        """Return the node's current status."""

    @abstractmethod
    def _open_transactions(self) -> OpenTransactions:
        """Return the node's transactions. Raises :class:`GRPCError` if it runs none."""

    def check(self, *, changes: bool) -> None:
        """Raise PERMISSION_DENIED unless the caller is authorised."""
        check_authorized(self._gate, current_call())
        if changes:
            self.check_operator()

    def check_operator(self) -> None:
        """Raise PERMISSION_DENIED unless the caller may change the node."""
        peer = current_call().peer
        if not self.is_operator(peer):
            reason = f"this operation requires {operator_requirement(self._security, peer)}"
            raise self._gate.refusal(peer, reason)

    def check_reader(self, may_read: Callable[[ServerStream[Any, Any]], bool] | None) -> None:
        """Raise PERMISSION_DENIED unless the caller may read the states of all actors, without their methods.

        ``authorize`` can only deny that. It allows whatever it does not know, and was often written for calls alone.
        """
        call = current_call()
        check_authorized(self._gate, call)
        if self.is_operator(call.peer) or isinstance(call.peer.identity, NodeId):
            return
        if may_read is None or not approves("may_read", may_read(call)):
            reason = "reading all states needs an operator, the cluster's secret, or the consent of the node's may_read"
            raise self._gate.refusal(call.peer, reason)

    def check_secret(self) -> None:
        """Raise PERMISSION_DENIED unless the caller is an operator, or has the secret and is restricted by no hook.

        ``identify`` and ``authorize`` limit what the secret grants, and were often written for calls alone.
        """
        security = self._security
        is_unrestricted = security is not None and security.identify is None and security.authorize is None
        if not (is_unrestricted and isinstance(current_call().peer.identity, NodeId)):
            self.check(changes=True)

    def is_operator(self, peer: Peer) -> bool:
        """Return whether a peer may change the node, and read the state of its actors."""
        if self._trusts_loopback and is_local(peer):
            return True
        return self.is_member(peer)

    def is_member(self, peer: Peer) -> bool:
        """Return whether a peer is authenticated as a node of the cluster. Without security, any peer is."""
        return any(is_member(self._gate, peer, node) for node in self._listed())

    async def get_report(self, request: GetReportRequest) -> GetReportResponse:
        """Return the node's current status."""
        self.check(changes=False)
        call = current_call()
        of_clock = clock_warnings(call.metadata.get(CALLER_TIME), time.time())  # before any wait
        report = await self._report(request)
        report.warnings += of_clock
        if request.refresh:
            await self.checks.add_to(report, inf if call.deadline is None else call.deadline.time_remaining())
        return report

    async def change_group(self, request: ChangeGroupRequest) -> ChangeGroupResponse:
        """Run a change for the program of another member. As on that node, ``authorize`` does not see it."""
        peer = current_call().peer
        if not self.is_member(peer):
            raise self._gate.refusal(peer, "only a member of the cluster may forward a change of the Raft group")
        return await self._change_group(request)

    async def _change_group(self, request: ChangeGroupRequest) -> ChangeGroupResponse:
        raise GRPCError(Status.FAILED_PRECONDITION, "this node is no EmbeddedNode with a Raft group")

    async def list_transactions(self, request: ListTransactionsRequest) -> ListTransactionsResponse:
        """List the transactions that have not ended here."""
        self.check(changes=False)
        return self._open_transactions().list_transactions(request)

    async def resolve_transaction(self, request: ResolveTransactionRequest) -> ResolveTransactionResponse:
        """Commit or abort an in-doubt transaction.

        Fails with NOT_FOUND if it is not in doubt here, and with FAILED_PRECONDITION if its coordinator responds.
        """
        self.check(changes=True)
        return await self._open_transactions().resolve_transaction(request)
