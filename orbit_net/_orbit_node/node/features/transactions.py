"""Two-phase commit as a feature of a node, with the homes of its shards."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Any

from orbit_net._base.aio.lifecycle import close_in_turn
from orbit_net._operations.transactions import OpenTransactions
from orbit_net._orbit_node.homes.directory import HomeDirectory
from orbit_net._orbit_node.node.features import Feature
from orbit_net._orbit_node.node.features.homes_service import HomesService
from orbit_net._transports.transactions.serving.service import wiring_of
from orbit_net.transactions import DiskLog, DiskVoteLog, MemoryLog, MemoryVoteLog, TransactionNode

if TYPE_CHECKING:
    from collections.abc import Iterable

    from orbit_net._base.aio.tasks import TaskOwner
    from orbit_net._orbit_node.node.operator_service import OperatorService
    from orbit_net._orbit_node.node.parts import NodeParts
    from orbit_net.errors import OrbitError
    from orbit_net.model import NodeId
    from orbit_net.proto.orbit.node import GetReportResponse
    from orbit_net.transactions import DecisionLog, VoteLog


class TransactionFeature(Feature):
    """A node's coordinator and participants. ``homes`` places the participants, whose state is on one node's disk."""

    def __init__(self, parts: NodeParts, operators: OperatorService) -> None:
        config, members, security = parts.config, parts.members, parts.config.security
        decisions: DecisionLog | None = None
        votes: VoteLog | None = None
        if config.node.in_memory:
            decisions, votes = MemoryLog(), MemoryVoteLog()
        elif config.folder is not None:
            folder = Path(config.folder, "transactions")
            decisions, votes = DiskLog(folder / "decisions"), DiskVoteLog(folder / "votes")
        tls: Any = parts.actor_parts.channels.loaded
        self.homes = HomeDirectory(
            parts.node_id,
            members.peers,
            members.addresses,
            joins=config.node.joins,
            folder=config.folder,
            security=security,
            transport=config.transport,
            tls=tls,
        )
        self.node = TransactionNode(
            parts.node_id,
            self.homes,
            log=decisions,
            votes=votes,
            config=config.transactions,
            participant_config=config.participants,
            transport=config.transport,
            tls=tls,
            security=security,
        )
        self.open_transactions = OpenTransactions(self.node)
        wiring_of(self.node.service).find_hosts_with(self._hosts)
        self.homes.guard(self.node)
        if security is not None:
            self.node.service.gate.restrict(members.is_member)
        members.removal_objection = self.homes.removal_objection  # a cycle: the homes are built from the members
        self._homes_service = HomesService(parts, operators, self.homes, self.node)
        self.services = [self.node.service, self._homes_service]

    def _hosts(self) -> Iterable[NodeId]:
        """Return the nodes that may have participants."""
        return self.homes.addresses if self.homes.transactional or self.homes.core.record.homes else ()

    async def open(self) -> None:
        """Recover the logs."""
        await self.homes.open(self.node)

    def start(self, tasks: TaskOwner) -> None:
        """Exchange the homes with the other nodes, and finish interrupted moves."""
        for task in (self.homes.run, self.homes.channels.watch, self._homes_service.resume_moves):
            tasks.start_soon(task)

    async def wait_joined(self) -> None:
        """Wait until the vote log was compared with the records of the other nodes."""
        await self.homes.wait_checked()

    async def aclose(self) -> None:
        """Close the logs."""
        await close_in_turn(self.node.aclose, self.homes.aclose)

    @property
    def needs_server(self) -> bool:
        """Whether the application has participants, which an actor's transaction reaches through the server."""
        return self.homes.transactional

    def failure(self) -> OrbitError | None:
        """Return the error of a log."""
        return self.node.participants.failure or self.node.coordinator.failure or self.homes.failure

    def report(self, report: GetReportResponse) -> None:
        """Add the unfinished transactions, and the shards that are unavailable."""
        report.degraded += self.homes.degraded()
        self.open_transactions.report(report)
