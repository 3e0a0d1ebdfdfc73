"""The four transports of Orbit-RS and the connection pool: ``python transports.py asyncio`` or ``trio``.

Two nodes run in this process, and talk over loopback.
"""

import sys
from contextlib import AsyncExitStack
from tempfile import TemporaryDirectory

import anyio

from orbit_net.actors import OrbitConnectionService
from orbit_net.client import ConnectionPool, TransportConfig
from orbit_net.directory import StaticNodeResolver
from orbit_net.health import OrbitHealthService
from orbit_net.model import (
    AddressableReference,
    AddressableReferenceConverter,
    NodeCapabilities,
    NodeId,
    NodeInfo,
    StringKey,
)
from orbit_net.proto.orbit.shared import HealthCheckRequest, InvocationRequestProto, MessageContentProto, MessageProto
from orbit_net.proto.orbit.shared.services import ConnectionServiceStub, HealthServiceStub
from orbit_net.raft import (
    DurableStorage,
    GrpcRaftTransport,
    KeyValueStore,
    RaftConfig,
    RaftConsensus,
    RaftService,
    ReplicatedKeyValue,
)
from orbit_net.server import Server
from orbit_net.transactions import (
    Abort,
    Commit,
    GrpcTransactionMessageSender,
    Prepare,
    TransactionId,
    TransactionNode,
    TransactionOperation,
    Vote,
    VoteKind,
)

NODES = [NodeId("a"), NodeId("b")]
RAFT = RaftConfig(election_timeout=(1.0, 2.0))
ANN = AddressableReference("Account", StringKey("ann"))


class Account:
    """A participant of two-phase commit."""

    def initial(self, actor: AddressableReference) -> int:
        """Return the balance of a new account."""
        return 100

    def apply(self, state: int, operation: TransactionOperation) -> int:
        """Return the balance after a debit."""
        return state - int(operation.operation_data)


async def echo(request: InvocationRequestProto) -> str:
    """Answer an invocation on the stream with its own arguments."""
    return request.arguments


async def main() -> None:
    """Start the nodes, and use each transport once."""
    resolver = StaticNodeResolver([])
    addresses: dict[NodeId, str] = {}
    banks: dict[NodeId, TransactionNode] = {}
    rafts: dict[NodeId, RaftConsensus] = {}
    async with AsyncExitStack() as stack:
        folder = stack.enter_context(TemporaryDirectory())  # in production, the logs must outlive the process
        # Each node serves all four transports on one port.
        for node in NODES:
            storage = DurableStorage(f"{folder}/{node.key}")
            raft = RaftConsensus(node, NODES, RAFT, state_machine=KeyValueStore(), storage=storage)
            rafts[node] = await stack.enter_async_context(raft)
            bank = banks[node] = TransactionNode(node, resolver, directory=f"{folder}/{node.key}-transactions")
            bank.register("Account", Account())
            await stack.enter_async_context(bank)
            streams, health = OrbitConnectionService(node, echo), OrbitHealthService()
            server = await stack.enter_async_context(Server([streams, health, bank.service, RaftService(rafts[node])]))
            [addresses[node]] = await server.listen("127.0.0.1:0")
            host, _, port = addresses[node].rpartition(":")
            resolver.add(NodeInfo(node, host, int(port), NodeCapabilities(("Account",))))

        pool = await stack.enter_async_context(ConnectionPool(TransportConfig()))
        connection = await pool.get_connection(addresses[NODES[1]])

        # Streaming: actor invocations and their responses share one bidirectional stream.
        reference = AddressableReferenceConverter.to_proto(ANN)
        request = InvocationRequestProto(reference=reference, method="echo", arguments='["hello"]')
        message = MessageProto(message_id=1, content=MessageContentProto(invocation_request=request))
        replies = [reply.content async for reply in ConnectionServiceStub(connection).open_stream([message])]
        results = [reply.invocation_response for reply in replies if reply and reply.invocation_response]
        if len(results) != 1:
            raise RuntimeError(f"expected one result, got {replies}")
        print("streaming:", results[0].value)

        # Health: this call reuses the pooled connection.
        checked = await HealthServiceStub(connection).check(HealthCheckRequest(service="orbit"))
        print("health:", checked.status.name)
        stats = await pool.get_stats()
        print("pool:", stats.total_requests, "requests on", stats.total_connections, "connection")

        # Transactions: the sender finds the account's node, and retries after a network error.
        sender: GrpcTransactionMessageSender = banks[NODES[0]].sender
        transaction = TransactionId.new(NODES[0])
        debit = TransactionOperation("op-1", ANN, "debit", 30)
        decision: Commit | Abort = Abort(transaction, "the account did not vote yes")
        try:
            vote = await sender.send_message(ANN, Prepare(transaction, (debit,)))
            print("transaction: Prepare ->", type(vote).__name__)
            if isinstance(vote, Vote) and vote.vote.kind is VoteKind.YES:
                decision = Commit(transaction)
        finally:  # the account stays locked until it gets the decision
            response = await sender.send_message(ANN, decision)
        print("transaction:", type(decision).__name__, "->", type(response).__name__)

        # Raft: the nodes elect a leader, which replicates a command.
        watchers = await stack.enter_async_context(anyio.create_task_group())
        stack.callback(watchers.cancel_scope.cancel)
        for node, raft in rafts.items():
            await raft.start(GrpcRaftTransport(node, addresses))
            watchers.start_soon(raft.wait_stopped)  # raises if Raft fails
        leader = await rafts[NODES[0]].wait_leader()
        await ReplicatedKeyValue(rafts[leader]).put("greeting", "hello")
        print("raft: committed on", len(rafts), "nodes")


if __name__ == "__main__":
    anyio.run(main, backend=sys.argv[1] if len(sys.argv) > 1 else "asyncio")
