"""Connects a node's transactions to its Raft group."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from orbit_net._node.lone_group import LoneGroup
from orbit_net._node.part import Part
from orbit_net._node.transactions import replicated_behaviours
from orbit_net._transports.transactions.claims.group_placement import GroupPlacement
from orbit_net._transports.transactions.coordinating.coordinator import engine_of
from orbit_net._transports.transactions.participating.participants import host_of
from orbit_net._transports.transactions.replicated.execution import Executor

if TYPE_CHECKING:
    from orbit_net._node.arguments import NodeArguments
    from orbit_net._node.group import GroupMember
    from orbit_net._node.part import Supervisor
    from orbit_net._node.transactions import TransactionPart
    from orbit_net._transports.transactions.claims.client import ClaimClient


class Replication(Part):
    """Opens the replicated types of ``transactions`` in ``group``, and finishes the decisions that it has stored.

    Attributes:
        placement_check: A further part, which must open before the group does.
    """

    def __init__(
        self,
        arguments: NodeArguments,
        transactions: TransactionPart,
        group: GroupMember | LoneGroup,
        client: ClaimClient,
    ) -> None:
        topology = arguments.topology
        decisions = engine_of(transactions.node.coordinator).group
        assert decisions is not None
        self._decisions = decisions
        self._group = group
        self._serves_nothing_else = arguments.has_raft and not (arguments.has_machine or topology.hosted_types)
        self.actors = decisions.actors
        self.placement = GroupPlacement(
            decisions.actors,
            topology,
            topology.voters,
            client,
            transactions.agreement.service.record,
            host_of(transactions.node.participants),
            retired=topology.retired_types,
        )
        self.placement_check: Part = _PlacementCheck(self.placement)
        if not isinstance(group, LoneGroup):
            group.node.requests.add(Executor(str(topology.own), replicated_behaviours(arguments)).routes())

    def start(self, supervisor: Supervisor) -> None:
        """Start the tasks of both."""
        if isinstance(self._group, LoneGroup):  # it has no replicated types
            supervisor.start_vital(partial(self._group.run, self._decisions.run))
        else:
            supervisor.start_vital(self.placement.run)
            supervisor.tasks.start_soon(self._decisions.run)

    async def wait_ready(self) -> None:
        """Wait until a type is open, if the node would otherwise be ready without serving anything."""
        if self._serves_nothing_else:
            await self.placement.wait_serving()

    async def advance(self) -> None:
        """Open the types whose peers have responded."""
        await self.placement.advance()


class _PlacementCheck(Part):
    def __init__(self, placement: GroupPlacement) -> None:
        self._placement = placement

    async def open(self) -> None:
        await self._placement.check()
