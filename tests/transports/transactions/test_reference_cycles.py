"""Transactions leave no reference cycles, however they end."""

import anyio
import pytest
from grpclib.exceptions import GRPCError

from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import OrbitError
from orbit_net.model import AddressableReference, NodeId, NodeInfo, StringKey
from orbit_net.proto.orbit.transactions import TransactionMessageRequest
from orbit_net.transactions import (
    Acknowledge,
    BroadcastResult,
    Delivery,
    MemoryLog,
    Prepare,
    TransactionCoordinator,
    TransactionId,
    TransactionMessageConverter,
    TransactionService,
    TransactionVote,
    Vote,
)
from support.garbage import no_cycles
from support.txnet import FAST, account, bank, transfer

pytestmark = [pytest.mark.anyio, pytest.mark.stress]

TIMES = 100
ACTOR = AddressableReference("Account", StringKey("1"))


class Sender:
    """Answers for all participants as the test wants it."""

    def __init__(self, end):
        self.end = end

    async def broadcast_message(self, targets, message, *, node=None, timeout=None):
        await anyio.lowlevel.checkpoint()
        if self.end == "broken":
            raise ValueError("no")
        if self.end == "unreachable":
            return BroadcastResult({target: Delivery(OrbitError("away")) for target in targets})
        vote = TransactionVote.no("no") if self.end == "no" else TransactionVote.yes()
        prepare = isinstance(message, Prepare)
        identity = message.transaction_id
        return BroadcastResult(
            {t: Delivery(None, Vote(identity, t, vote) if prepare else Acknowledge(identity, t)) for t in targets}
        )


@pytest.mark.cpython
@pytest.mark.parametrize("end", ["committed", "no", "unreachable", "broken", "cancelled", "left", "refused"])
async def test_transactions_leave_no_reference_cycles(end):
    async with TransactionCoordinator(NodeId("n1"), Sender(end), config=FAST, log=MemoryLog()) as coordinator:

        async def once():
            try:
                with anyio.CancelScope() as scope:
                    async with coordinator.transaction() as transaction:
                        await transaction.add_operation(ACTOR, "x")
                        if end == "left":
                            raise ValueError("left")
                        if end == "refused":
                            await coordinator.commit_transaction(transaction.id)
                            await coordinator.commit_transaction(transaction.id)
                        if end == "cancelled":
                            scope.cancel()
            except (OrbitError, ValueError):
                pass

        for _ in range(5):
            await once()
        with no_cycles(TIMES):
            for _ in range(TIMES):
                await once()


@pytest.mark.cpython
@pytest.mark.parametrize("name", ["mallory", "n2", "n1"])
async def test_rejected_prepares_leave_no_reference_cycles(name):
    resolver = StaticNodeResolver([NodeInfo(NodeId("n1"), "n1", 1), NodeInfo(NodeId("n2"), "n2", 1)])
    async with TransactionCoordinator(NodeId("n1"), Sender("committed"), config=FAST, log=MemoryLog()) as coordinator:
        service = TransactionService(NodeId("n1"), coordinator=coordinator, resolver=resolver)

        async def once():
            identity = TransactionId.generate(NodeId("n1"), log_id=7)
            message = TransactionMessageConverter.to_proto(Prepare(identity, ()))
            with pytest.raises(GRPCError):
                await service.send_transaction_message(
                    TransactionMessageRequest(
                        sender_node_id=name, target_actor_type="Account", target_actor_key="1", message=message
                    )
                )

        for _ in range(5):
            await once()
        with no_cycles(TIMES):
            for _ in range(TIMES):
                await once()


@pytest.mark.cpython
async def test_transactions_between_nodes_leave_no_reference_cycles():
    async with bank("a", "b") as cluster:
        for times, below in ((5, 10_000), (TIMES, TIMES)):
            with no_cycles(below):
                for _ in range(times):
                    await transfer(cluster.nodes["a"], account("a", 1), account("b", 1), 0)
