"""What mypy must make of the names of Orbit-RS (``make types``); never run."""

from __future__ import annotations

from typing import assert_type

from orbit_net._transports.raft.sending.grpc_transport import Done
from orbit_net.orbit_rs import (
    AddressableReference,
    AppendEntriesRequest,
    AppendEntriesResponse,
    Commit,
    ConnectionPool,
    GrpcRaftTransport,
    GrpcTransactionMessageSender,
    NetworkError,
    NodeId,
    OrbitError,
    PoolStats,
    RaftTransport,
    StringKey,
    TransactionId,
    TransactionOperation,
    VoteRequest,
    VoteResponse,
    convert_message_to_proto,
)
from orbit_net.proto.orbit.transactions import TransactionMessageProto


class EtcdNodeResolver:
    """A resolver, by its shape alone."""

    async def resolve_node(self, node_id: NodeId) -> str:
        return f"http://{node_id.key}:50051"

    async def resolve_addressable(self, reference: AddressableReference) -> NodeId:
        return NodeId("node-1")


def values(node_id: NodeId) -> None:
    target = AddressableReference(addressable_type="BankAccount", key=StringKey(key="1"))
    assert_type(TransactionId.new(node_id), TransactionId)
    assert_type(convert_message_to_proto(Commit(TransactionId.new(node_id))), TransactionMessageProto)
    assert_type(OrbitError.network("Connection failed"), NetworkError)
    TransactionOperation(operation_id="1", target_actor=target, operation_type="debit", operation_data={"amount": 1})
    TransactionOperation(operation_id="1", target=target, operation_type="debit")  # type: ignore[call-arg]
    StringKey(value="1")  # type: ignore[call-arg]


async def raft(transport: GrpcRaftTransport, target: NodeId) -> None:
    protocol: RaftTransport = transport
    vote = VoteRequest(term=1, candidate_id=target, last_log_index=0, last_log_term=0)
    assert_type(await transport.send_vote_request(target, vote), VoteResponse)
    assert_type((await protocol.send_vote_request(target, vote)).vote_granted, bool)
    append = AppendEntriesRequest(term=1, leader_id="n1", prev_log_index=0, prev_log_term=0)
    assert_type(await transport.broadcast_heartbeat([target], append), list[AppendEntriesResponse])
    assert_type(transport.update_node_address(target, "node3:50051"), Done)
    await transport.update_node_address(target, "node3:50051")


async def sending(node_id: NodeId) -> None:
    async with GrpcTransactionMessageSender(node_id, EtcdNodeResolver()) as sender:
        await sender.start_background_tasks()
        assert_type(await sender.get_stats(), PoolStats)
    async with ConnectionPool() as pool:
        assert_type(await pool.cleanup_idle_connections(600), int)
