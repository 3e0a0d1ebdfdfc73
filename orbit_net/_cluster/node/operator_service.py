"""``orbit.node.OperatorService``: node status, listing and resolving transactions, and draining."""

from __future__ import annotations

import time
from ipaddress import ip_address
from typing import TYPE_CHECKING, Any, Final

from grpclib.const import Status
from grpclib.exceptions import GRPCError

from orbit_net._cluster.auth.member_gate import check_authorized, is_member
from orbit_net._cluster.node.raft_probe import quorum_warning
from orbit_net._cluster.node.report import report_of
from orbit_net.errors import StorageError, TransactionRefused
from orbit_net.proto.orbit.node import (
    DrainRequest,
    DrainResponse,
    GetReportRequest,
    GetReportResponse,
    ListTransactionsRequest,
    ListTransactionsResponse,
    OpenTransactionReport,
    ResolveTransactionRequest,
    ResolveTransactionResponse,
)
from orbit_net.proto.orbit.node.services import OperatorServiceBase
from orbit_net.security import MemberGate
from orbit_net.server import current_call

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from orbit_net._cluster.node.link_states import LinkStates
    from orbit_net._cluster.node.parts import NodeParts
    from orbit_net._cluster.node.readiness import Readiness
    from orbit_net.model import AddressableReference
    from orbit_net.net import Peer
    from orbit_net.transactions import TransactionId


_MAX_TRANSACTIONS: Final = 1_000
"""The maximum number of transactions in one response."""
_EXPOSED: Final = "they can shut the node down and resolve in-doubt transactions"


class OperatorService(OperatorServiceBase):
    """The administration service of a node. ``leave()`` starts the node's graceful shutdown.

    With a :class:`~orbit_net.security.ClusterSecurity`, its ``authorize`` callback checks each call, and a call that
    changes something must come from a member of the cluster or from this machine. Without it, there is no access
    control.
    """

    def __init__(self, parts: NodeParts, readiness: Readiness, links: LinkStates, leave: Callable[[], object]) -> None:
        security = parts.config.security
        self.exposed = _EXPOSED if security is None else None
        """The server's warning if unauthenticated peers can reach this service."""
        self._parts = parts
        self._readiness = readiness
        self._links = links
        self._leave = leave
        self._gate = MemberGate(parts.node_id, parts.members.is_member, security)
        self._began = time.monotonic()
        if parts.keyspace is not None:  # a client that could add itself would pass every membership check
            parts.keyspace._cluster.check_operator = self._check_operator  # noqa: SLF001 - not public

    def check(self, *, changes: bool) -> None:
        """Raise PERMISSION_DENIED unless the caller is authorised."""
        check_authorized(self._gate, current_call())
        if changes:
            self._check_operator()

    def _check_operator(self) -> None:
        peer = current_call().peer
        if not self.is_operator(peer):
            reason = "this operation requires a node's certificate, or a call from this node's own machine"
            raise self._gate.refusal(peer, reason)

    def is_operator(self, peer: Peer) -> bool:
        """Return whether a peer may change the node, and read the state of its actors."""
        return _is_local(peer) or any(is_member(self._gate, peer, node) for node in self._parts.members.addresses())

    async def get_report(self, request: GetReportRequest) -> GetReportResponse:
        """Return the node's current status."""
        self.check(changes=False)
        return report_of(self._parts, self._readiness, self._links, uptime=time.monotonic() - self._began)

    async def list_transactions(self, request: ListTransactionsRequest) -> ListTransactionsResponse:
        """List the transactions that have not ended here."""
        self.check(changes=False)
        now = time.time()  # read once, so that the ages sort consistently
        found = self._doubtful(now)
        if not request.in_doubt:
            found += self._coordinated(now)
        found = [one for one in found if one.transaction_id.startswith(request.id_prefix.lower())]
        found.sort(key=lambda one: -one.age)
        limit = min(request.limit or _MAX_TRANSACTIONS, _MAX_TRANSACTIONS)
        return ListTransactionsResponse(transactions=found[:limit], more=len(found) > limit)

    def _doubtful(self, now: float) -> list[OpenTransactionReport]:
        participants = self._parts.transactions.participants
        return [
            _open(identity, "participant", "in doubt", (one.reference for one in participants.knowing(identity)), now)
            for identity in participants.in_doubt_transactions
        ]

    def _coordinated(self, now: float) -> list[OpenTransactionReport]:
        return [
            _open(transaction.id, "coordinator", transaction.phase.value, transaction.participants.values(), now)
            for transaction in self._parts.transactions.coordinator.unfinished
        ]

    async def resolve_transaction(self, request: ResolveTransactionRequest) -> ResolveTransactionResponse:
        """Commit or abort an in-doubt transaction.

        Fails with NOT_FOUND if it is not in doubt here, and with FAILED_PRECONDITION if its coordinator responds.
        """
        self.check(changes=True)
        participants = self._parts.transactions.participants
        in_doubt = participants.in_doubt_transactions
        found = [identity for identity in in_doubt if identity.id == request.transaction_id.lower()]
        if not found:
            text = f"the transaction {request.transaction_id} is not in doubt on {self._parts.node_id}"
            raise GRPCError(Status.NOT_FOUND, text)
        [identity] = found
        actors = [str(actor.reference) for actor in participants.knowing(identity)]
        try:
            await participants.resolve(identity, commit=request.commit)
        except TransactionRefused as error:
            raise GRPCError(Status.FAILED_PRECONDITION, str(error)) from error
        except StorageError as error:
            raise GRPCError(Status.INTERNAL, str(error)) from error
        return ResolveTransactionResponse(actors=actors)

    async def drain(self, request: DrainRequest) -> DrainResponse:
        """Start a graceful shutdown, as SIGTERM does. The response warns if Raft has no quorum without this node."""
        self.check(changes=True)
        try:
            warning = await quorum_warning(self._parts)
        finally:
            self._leave()  # also if the caller's deadline is shorter than the check
        return DrainResponse(warnings=[] if warning is None else [warning])


def _open(
    identity: TransactionId, role: str, phase: str, actors: Iterable[AddressableReference], now: float
) -> OpenTransactionReport:
    return OpenTransactionReport(
        transaction_id=identity.id,
        coordinator=identity.coordinator.key,
        created_at=identity.created_at,
        role=role,
        phase=phase,
        age=max(0.0, now - identity.created_at / 1_000),
        actors=[f"{actor.addressable_type}/{actor.key}" for actor in actors],
    )


def _is_local(peer: Peer) -> bool:
    """Return whether the peer is on this machine."""
    if not isinstance(peer.address, tuple):
        return True
    host: Any = ip_address(peer.address[0].partition("%")[0])
    return bool((getattr(host, "ipv4_mapped", None) or host).is_loopback)
