"""An embedded node's ``orbit.node.OperatorService``, which also owns its other services for the command line."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from grpclib.exceptions import GRPCError

import orbit_net
from orbit_net._base.aio.lifecycle import close_in_turn
from orbit_net._base.aio.tasks import TaskOwner
from orbit_net._node.checks import EmbeddedChecks
from orbit_net._node.members import Members
from orbit_net._operations.service import CommonOperatorService
from orbit_net._rpc.overload.pacer import current_pacer
from orbit_net.proto.orbit.node import GetReportResponse, MemberReport, NodePhase, TransactionReport
from orbit_net.status import Status

if TYPE_CHECKING:
    from orbit_net._actors.replicated.engine import GroupActors
    from orbit_net._actors.replicated.states import GroupStates
    from orbit_net._node.group import GroupMember
    from orbit_net._node.group_services import GroupServices
    from orbit_net._node.readiness import Readiness
    from orbit_net._node.topology import Topology
    from orbit_net._node.traffic import TrafficMeter
    from orbit_net._operations.transactions import OpenTransactions
    from orbit_net._rpc.client.channel_factory import ChannelFactory
    from orbit_net._transports.transactions.claims.group_placement import GroupPlacement
    from orbit_net.proto.orbit.node import (
        ChangeGroupRequest,
        ChangeGroupResponse,
        DrainRequest,
        DrainResponse,
        GetReportRequest,
    )
    from orbit_net.security import ClusterSecurity
    from orbit_net.transactions import TransactionNode

_NO_LOG: Final = "the node cannot reach its shared log"
_STARTING: Final = "the node is starting"
_STOPPING: Final = "the node is shutting down"


class EmbeddedOperatorService(CommonOperatorService):
    """The operator's view of a node. Each keyword argument is None if the node lacks that component.

    Attributes:
        members: The nodes of the cluster.
        group_services: The services of its Raft group, if it has one.
    """

    def __init__(
        self,
        topology: Topology,
        security: ClusterSecurity | None,
        readiness: Readiness,
        channels: ChannelFactory,
        *,
        transactions: TransactionNode | None,
        group: GroupMember | None,
        placement: GroupPlacement | None,
        actors: GroupActors | None,
        states: GroupStates | None,
    ) -> None:
        self.members = Members(topology, group)
        checks = EmbeddedChecks(topology.own, self.members, group, actors, states, channels, readiness.is_ready)
        super().__init__(checks, self.members.includes, self.members.addresses, security)
        # A program may secure only its clients, as with TLS alone. Those behind a local proxy are no operators.
        self._trusts_loopback = security is None or security.trust_loopback is True
        self._placement = placement
        self._topology = topology
        self._transactions = transactions
        self._actors = actors
        self._readiness = readiness
        self._tasks = TaskOwner("a node's operator service")
        self._meter: TrafficMeter | None = None
        self.group_services: GroupServices | None = None
        if group is not None:
            from orbit_net._node import group_services  # noqa: PLC0415 - only if used

            self.group_services = group_services.GroupServices(group, topology, self.check_operator)

    async def open(self) -> None:
        """Prepare to serve calls."""
        await self._tasks.open()
        if self.group_services is not None:
            await self.group_services.route.open()

    async def aclose(self) -> None:
        """Stop counting, and close the connections to the leader."""
        if self._meter is not None:
            self._meter.close()
        routes = [] if self.group_services is None else [self.group_services.route.aclose]
        await close_in_turn(*routes, self._tasks.aclose)

    async def _report(self, request: GetReportRequest) -> GetReportResponse:
        own, addresses = self._topology.own, self.members.addresses()
        is_ready = self._readiness.is_ready()
        report = GetReportResponse(
            node_id=own.key,
            namespace=own.namespace,
            version=orbit_net.__version__,
            address=str(self._topology.addresses[own]),
            uptime=self._uptime,
            phase=NodePhase.DRAINING if self._readiness.is_stopping else NodePhase.SERVING,
            not_ready=[] if is_ready else [self._why_not_ready()],
            serves=is_ready,
            warnings=current_pacer().warnings(),
            members=[MemberReport(node_id=node.key, address=at, status="ACTIVE") for node, at in addresses.items()],
            transactions=None if self._transactions is None else TransactionReport(),
            embedded=True,
        )
        if self._placement is not None and is_ready:
            report.warnings += self._placement.warnings()
            report.degraded += filter(None, [self._placement.why_not_serving])
        self._traffic().report(report)
        if self._transactions is not None:
            self._open_transactions().report(report)
        if self.group_services is not None:
            report.raft = self.group_services.report(addresses, is_ready=is_ready)
            report.degraded += self.group_services.degraded()
        return report

    def problem(self) -> str:
        """Return why the node is not ready, or nothing if it is."""
        return "" if self._readiness.is_ready() else self._why_not_ready()

    def _why_not_ready(self) -> str:
        if self._readiness.is_stopping:
            return _STOPPING
        if self._placement is not None and (reason := self._placement.why_not_serving) is not None:
            return reason
        if self._actors is not None and (reason := self._actors.obstacle) is not None:
            return reason
        if self.group_services is not None:
            return self.group_services.why_not_ready()
        has_no_log = self._transactions is not None and not self._transactions.coordinator.serving
        return _NO_LOG if has_no_log else _STARTING

    def _traffic(self) -> TrafficMeter:
        if self._meter is None:
            from orbit_net._node import traffic  # noqa: PLC0415 - only if used

            self._meter = traffic.TrafficMeter(self._tasks)
        return self._meter

    def _open_transactions(self) -> OpenTransactions:
        if self._transactions is None:
            text = f"{self._topology.own.key} runs no transactions: it has neither participants nor hosts"
            raise GRPCError(Status.FAILED_PRECONDITION, text)
        from orbit_net._operations import transactions  # noqa: PLC0415 - only if used

        return transactions.OpenTransactions(self._transactions)

    async def _change_group(self, request: ChangeGroupRequest) -> ChangeGroupResponse:
        if self.group_services is None:
            return await super()._change_group(request)
        return await self.group_services.changes.serve(request)

    async def drain(self, request: DrainRequest) -> DrainResponse:
        """Refuse, because the node's lifetime is that of a block in the program."""
        self.check(changes=True)
        raise GRPCError(Status.FAILED_PRECONDITION, "an EmbeddedNode stops with its program: send that SIGTERM")
