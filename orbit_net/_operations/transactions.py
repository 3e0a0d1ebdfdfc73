"""The operator's view of the transactions that have not ended on a node, and their resolution."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Final

from grpclib.const import Status
from grpclib.exceptions import GRPCError

from orbit_net._transports.transactions.serving.service import wiring_of
from orbit_net.errors import InvocationFailed, StorageError, TransactionRefused
from orbit_net.proto.orbit.node import ListTransactionsResponse, OpenTransactionReport, ResolveTransactionResponse

if TYPE_CHECKING:
    from collections.abc import Iterable

    from orbit_net.model import AddressableReference
    from orbit_net.proto.orbit.node import GetReportResponse, ListTransactionsRequest, ResolveTransactionRequest
    from orbit_net.transactions import TransactionId, TransactionNode


_MAX_TRANSACTIONS: Final = 1_000
"""The maximum number of transactions in one response."""


class OpenTransactions:
    """Counts, lists and resolves the unfinished transactions of ``node``."""

    def __init__(self, node: TransactionNode) -> None:
        self._node = node

    def report(self, report: GetReportResponse) -> None:
        """Add the numbers of unfinished transactions to a report that has ``transactions``."""
        doubts = [identity.created_at for identity in self._node.service.in_doubt_transactions]
        assert report.transactions is not None
        report.transactions.coordinated, report.transactions.in_doubt = self._node.coordinator.under_way, len(doubts)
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
            for identity in self._node.service.in_doubt_transactions
        ]

    def _actors_of(self, identity: TransactionId) -> list[AddressableReference]:
        actors = [one.reference for one in self._node.participants.knowing(identity)]
        databases = wiring_of(self._node.service).recovery.databases
        return actors if databases is None else actors + databases.actors_of(identity)

    def _coordinated(self, now: float) -> list[OpenTransactionReport]:
        return [
            _open(transaction.id, "coordinator", transaction.phase.value, transaction.participants.values(), now)
            for transaction in self._node.coordinator.unfinished
        ]

    async def resolve_transaction(self, request: ResolveTransactionRequest) -> ResolveTransactionResponse:
        """Commit or abort an in-doubt transaction. Raises :class:`GRPCError`."""
        in_doubt = self._node.service.in_doubt_transactions
        found = [identity for identity in in_doubt if identity.id == request.transaction_id.lower()]
        if not found:
            text = f"the transaction {request.transaction_id} is not in doubt on {self._node.node_id}"
            raise GRPCError(Status.NOT_FOUND, text)
        [identity] = found
        actors = list(map(str, self._actors_of(identity)))
        try:
            await self._node.service.resolve(identity, commit=request.commit)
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
