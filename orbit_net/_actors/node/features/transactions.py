"""Two-phase commit as a feature of a node, with the homes of its shards and the operator's commands."""

from __future__ import annotations

import time
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from grpclib.const import Status
from grpclib.exceptions import GRPCError

from orbit_net._actors.homes.directory import HomeDirectory
from orbit_net._actors.node.features import Feature
from orbit_net._actors.node.features.homes_service import HomesService
from orbit_net._base.aio.lifecycle import close_in_turn
from orbit_net._transports.transactions.serving.service import wiring_of
from orbit_net.errors import InvocationFailed, StorageError, TransactionRefused
from orbit_net.proto.orbit.node import ListTransactionsResponse, OpenTransactionReport, ResolveTransactionResponse
from orbit_net.transactions import DiskLog, DiskVoteLog, MemoryLog, MemoryVoteLog, TransactionNode

if TYPE_CHECKING:
    from collections.abc import Iterable

    from orbit_net._actors.node.operator_service import OperatorService
    from orbit_net._actors.node.parts import NodeParts
    from orbit_net._base.aio.tasks import TaskOwner
    from orbit_net.errors import OrbitError
    from orbit_net.model import AddressableReference, NodeId
    from orbit_net.proto.orbit.node import GetReportResponse, ListTransactionsRequest, ResolveTransactionRequest
    from orbit_net.transactions import DecisionLog, TransactionId, VoteLog


_MAX_TRANSACTIONS: Final = 1_000
"""The maximum number of transactions in one response."""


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
        wiring_of(self.node.service).hosts = self._hosts
        self.homes.guard(self.node)
        if security is not None:
            self.node.service.gate.restrict(members.is_member)
        members.removal_objection = self.homes.removal_objection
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
        doubts = [identity.created_at for identity in self.node.service.in_doubt_transactions]
        assert report.transactions is not None
        report.transactions.coordinated, report.transactions.in_doubt = self.node.coordinator.under_way, len(doubts)
        report.transactions.oldest_in_doubt = max(0.0, time.time() - min(doubts) / 1_000) if doubts else 0.0

    def list_transactions(self, request: ListTransactionsRequest) -> ListTransactionsResponse:
        """List the transactions that have not ended here."""
        now = time.time()  # read once, so that the ages sort consistently
        found = self._doubtful(now)
        if not request.in_doubt:
            found += self._coordinated(now)
        found = [one for one in found if one.transaction_id.startswith(request.id_prefix.lower())]
        found.sort(key=lambda one: -one.age)
        limit = min(request.limit or _MAX_TRANSACTIONS, _MAX_TRANSACTIONS)
        return ListTransactionsResponse(transactions=found[:limit], more=len(found) > limit)

    def _doubtful(self, now: float) -> list[OpenTransactionReport]:
        return [
            _open(identity, "participant", "in doubt", self._actors_of(identity), now)
            for identity in self.node.service.in_doubt_transactions
        ]

    def _actors_of(self, identity: TransactionId) -> list[AddressableReference]:
        actors = [one.reference for one in self.node.participants.knowing(identity)]
        databases = wiring_of(self.node.service).recovery.databases
        return actors if databases is None else actors + databases.actors_of(identity)

    def _coordinated(self, now: float) -> list[OpenTransactionReport]:
        return [
            _open(transaction.id, "coordinator", transaction.phase.value, transaction.participants.values(), now)
            for transaction in self.node.coordinator.unfinished
        ]

    async def resolve_transaction(self, request: ResolveTransactionRequest) -> ResolveTransactionResponse:
        """Commit or abort an in-doubt transaction. Raises :class:`GRPCError`."""
        in_doubt = self.node.service.in_doubt_transactions
        found = [identity for identity in in_doubt if identity.id == request.transaction_id.lower()]
        if not found:
            text = f"the transaction {request.transaction_id} is not in doubt on {self.node.node_id}"
            raise GRPCError(Status.NOT_FOUND, text)
        [identity] = found
        actors = list(map(str, self._actors_of(identity)))
        try:
            await self.node.service.resolve(identity, commit=request.commit)
        except TransactionRefused as error:
            raise GRPCError(Status.FAILED_PRECONDITION, str(error)) from error
        except InvocationFailed as error:  # a participant's database is down
            raise GRPCError(Status.UNAVAILABLE, str(error)) from error
        except StorageError as error:
            raise GRPCError(Status.INTERNAL, str(error)) from error
        return ResolveTransactionResponse(actors=actors)


def _open(
    identity: TransactionId, role: str, phase: str, actors: Iterable[AddressableReference], now: float
) -> OpenTransactionReport:
    return OpenTransactionReport(
        transaction_id=identity.id,
        coordinator=identity.coordinator.key,
        created_at=identity.created_at,
        log_id=identity.log_id,
        number=identity.number,
        role=role,
        phase=phase,
        age=max(0.0, now - identity.created_at / 1_000),
        actors=[f"{actor.addressable_type}/{actor.key}" for actor in actors],
    )
