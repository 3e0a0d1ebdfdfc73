"""The four transports of Orbit-RS and its connection pool, in one module and under their Rust names.

- **Streaming:** ``OrbitConnectionService`` serves actor invocations, and ``ConnectionServiceStub`` sends them.
- **Health:** ``OrbitHealthService`` reports a node's status, and ``HealthServiceStub`` checks or watches it.
- **Transactions:** ``GrpcTransactionMessageSender`` sends the messages of two-phase commit.
- **Raft:** ``GrpcRaftTransport`` carries the messages of ``RaftConsensus``, or of your own consensus code.
- **Connection pool:** ``ConnectionPool`` adds timeouts, retries and a circuit breaker, as set by ``TransportConfig``.

``docs/transports.md`` builds an application on them, and ``docs/migration/orbit-rs.md`` explains the differences from
Rust. Other public modules export the same objects, except for :func:`convert_message_to_proto`, :class:`VoteRequest`
and :class:`AppendEntriesRequest`.
"""

from typing import TYPE_CHECKING

from orbit_net._base.lazy import lazy_exports

if TYPE_CHECKING:
    from orbit_net._cluster.actors.routing.connection_service import OrbitConnectionService, current_message
    from orbit_net._cluster.raft.orbit_rs_requests import AppendEntriesRequest, VoteRequest
    from orbit_net._cluster.transactions.convert import convert_message_to_proto
    from orbit_net.client import ConnectionPool, PoolStats, TransportConfig
    from orbit_net.directory import NodeResolver
    from orbit_net.errors import ClusterError, ConfigurationError, InternalError, NetworkError, OrbitError, OrbitTimeout
    from orbit_net.health import OrbitHealthService, ServingStatus
    from orbit_net.model import (
        AddressableLease,
        AddressableReference,
        AddressableReferenceConverter,
        Int32Key,
        Int64Key,
        InvocationReason,
        InvocationReasonConverter,
        Key,
        KeyConverter,
        NodeCapabilities,
        NodeId,
        NodeIdConverter,
        NodeInfo,
        NodeLease,
        NodeStatus,
        NodeStatusConverter,
        NoKey,
        StringKey,
        TimestampConverter,
    )
    from orbit_net.proto.orbit.consensus.services import RaftConsensusStub
    from orbit_net.proto.orbit.shared.services import ConnectionServiceStub, HealthServiceStub
    from orbit_net.proto.orbit.transactions.services import TransactionServiceStub
    from orbit_net.raft import (
        AppendEntriesResponse,
        GrpcRaftTransport,
        RaftConfig,
        RaftConsensus,
        RaftTransport,
        VoteResponse,
        start_raft_server,
    )
    from orbit_net.transactions import (
        Abort,
        Acknowledge,
        Commit,
        GrpcTransactionMessageSender,
        Prepare,
        QueryStatus,
        StateKind,
        StatusResponse,
        TransactionId,
        TransactionMessage,
        TransactionMessageConverter,  # noqa: F401 - not public here, but programs may import it
        TransactionMessageSender,
        TransactionOperation,
        TransactionState,
        TransactionVote,
        Vote,
        VoteKind,
    )
else:
    __getattr__, __dir__ = lazy_exports(
        __name__,
        {
            "orbit_net._cluster.actors.routing.connection_service": ["OrbitConnectionService", "current_message"],
            "orbit_net._cluster.raft.orbit_rs_requests": ["AppendEntriesRequest", "VoteRequest"],
            "orbit_net._cluster.transactions.convert": ["convert_message_to_proto"],
            "orbit_net.client": ["ConnectionPool", "PoolStats", "TransportConfig"],
            "orbit_net.directory": ["NodeResolver"],
            "orbit_net.errors": [
                "ClusterError",
                "ConfigurationError",
                "InternalError",
                "NetworkError",
                "OrbitError",
                "OrbitTimeout",
            ],
            "orbit_net.health": ["OrbitHealthService", "ServingStatus"],
            "orbit_net.model": [
                "AddressableLease",
                "AddressableReference",
                "AddressableReferenceConverter",
                "Int32Key",
                "Int64Key",
                "InvocationReason",
                "InvocationReasonConverter",
                "Key",
                "KeyConverter",
                "NodeCapabilities",
                "NodeId",
                "NodeIdConverter",
                "NodeInfo",
                "NodeLease",
                "NodeStatus",
                "NodeStatusConverter",
                "NoKey",
                "StringKey",
                "TimestampConverter",
            ],
            "orbit_net.proto.orbit.consensus.services": ["RaftConsensusStub"],
            "orbit_net.proto.orbit.shared.services": ["ConnectionServiceStub", "HealthServiceStub"],
            "orbit_net.proto.orbit.transactions.services": ["TransactionServiceStub"],
            "orbit_net.raft": [
                "AppendEntriesResponse",
                "GrpcRaftTransport",
                "RaftConfig",
                "RaftConsensus",
                "RaftTransport",
                "VoteResponse",
                "start_raft_server",
            ],
            "orbit_net.transactions": [
                "Abort",
                "Acknowledge",
                "Commit",
                "GrpcTransactionMessageSender",
                "Prepare",
                "QueryStatus",
                "StateKind",
                "StatusResponse",
                "TransactionId",
                "TransactionMessage",
                "TransactionMessageConverter",
                "TransactionMessageSender",
                "TransactionOperation",
                "TransactionState",
                "TransactionVote",
                "Vote",
                "VoteKind",
            ],
        },
    )

__all__ = [
    "Abort",
    "Acknowledge",
    "AddressableLease",
    "AddressableReference",
    "AddressableReferenceConverter",
    "AppendEntriesRequest",
    "AppendEntriesResponse",
    "ClusterError",
    "Commit",
    "ConfigurationError",
    "ConnectionPool",
    "ConnectionServiceStub",
    "GrpcRaftTransport",
    "GrpcTransactionMessageSender",
    "HealthServiceStub",
    "Int32Key",
    "Int64Key",
    "InternalError",
    "InvocationReason",
    "InvocationReasonConverter",
    "Key",
    "KeyConverter",
    "NetworkError",
    "NoKey",
    "NodeCapabilities",
    "NodeId",
    "NodeIdConverter",
    "NodeInfo",
    "NodeLease",
    "NodeResolver",
    "NodeStatus",
    "NodeStatusConverter",
    "OrbitConnectionService",
    "OrbitError",
    "OrbitHealthService",
    "OrbitTimeout",
    "PoolStats",
    "Prepare",
    "QueryStatus",
    "RaftConfig",
    "RaftConsensus",
    "RaftConsensusStub",
    "RaftTransport",
    "ServingStatus",
    "StateKind",
    "StatusResponse",
    "StringKey",
    "TimestampConverter",
    "TransactionId",
    "TransactionMessage",
    "TransactionMessageSender",
    "TransactionOperation",
    "TransactionServiceStub",
    "TransactionState",
    "TransactionVote",
    "TransportConfig",
    "Vote",
    "VoteKind",
    "VoteRequest",
    "VoteResponse",
    "convert_message_to_proto",
    "current_message",
    "start_raft_server",
]
