"""The four transports of Orbit-RS and its connection pool, in one module and under their Rust names.

- **Streaming:** :class:`OrbitConnectionService` serves actor invocations; :class:`ConnectionServiceStub` sends them.
- **Health:** :class:`OrbitHealthService` reports a node's status, and :class:`HealthServiceStub` checks or watches it.
- **Transactions:** :class:`GrpcTransactionMessageSender` sends the messages of two-phase commit.
- **Raft:** :class:`GrpcRaftTransport` carries the messages of :class:`RaftConsensus`, or of your own consensus code.
- **Connection pool:** :class:`ConnectionPool` adds timeouts, retries and a circuit breaker (:class:`TransportConfig`).

:doc:`docs/transports/tour.md </transports/tour>` builds an application on them, and
:doc:`docs/transports/orbit-rs.md </transports/orbit-rs>` explains the differences from Rust. Other public modules
export the same objects, except for :func:`convert_message_to_proto`, :class:`VoteRequest` and
:class:`AppendEntriesRequest`.
"""

from typing import TYPE_CHECKING

from orbit_net._base.lazy import lazy_exports
from orbit_net._transports.raft.sending.orbit_rs_requests import AppendEntriesRequest, VoteRequest
from orbit_net.client import ConnectionPool, PoolStats, TransportConfig
from orbit_net.directory import NodeResolver
from orbit_net.errors import ClusterError, ConfigurationError, InternalError, NetworkError, OrbitError, OrbitTimeout
from orbit_net.health import ServingStatus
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
from orbit_net.raft import AppendEntriesResponse, RaftConfig, VoteResponse
from orbit_net.transactions import (
    Abort,
    Acknowledge,
    Commit,
    Prepare,
    QueryStatus,
    StateKind,
    StatusResponse,
    TransactionId,
    TransactionMessage,
    TransactionMessageSender,
    TransactionOperation,
    TransactionState,
    TransactionVote,
    Vote,
    VoteKind,
)

# Only the parts that do the work are loaded on first use, and from the modules that define them. Values and stubs are
# not: pydantic looks their types up in the namespace.
if TYPE_CHECKING:
    from orbit_net._transports.health import OrbitHealthService
    from orbit_net._transports.raft.consensus import RaftConsensus
    from orbit_net._transports.raft.sending.grpc_transport import GrpcRaftTransport
    from orbit_net._transports.raft.service import start_raft_server
    from orbit_net._transports.raft.transport import RaftTransport
    from orbit_net._transports.streams.connection_service import OrbitConnectionService, current_message
    from orbit_net._transports.transactions.convert import convert_message_to_proto
    from orbit_net._transports.transactions.sending.grpc_transport import GrpcTransactionMessageSender
else:
    __getattr__, __dir__ = lazy_exports(
        __name__,
        {
            "orbit_net._transports.streams.connection_service": ["OrbitConnectionService", "current_message"],
            "orbit_net._transports.health": ["OrbitHealthService"],
            "orbit_net._transports.raft.consensus": ["RaftConsensus"],
            "orbit_net._transports.raft.sending.grpc_transport": ["GrpcRaftTransport"],
            "orbit_net._transports.raft.service": ["start_raft_server"],
            "orbit_net._transports.raft.transport": ["RaftTransport"],
            "orbit_net._transports.transactions.convert": ["convert_message_to_proto"],
            "orbit_net._transports.transactions.sending.grpc_transport": ["GrpcTransactionMessageSender"],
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
