"""The names of Orbit-RS's network layer in one module, for code ported from Rust.

Most are re-exports. Only :func:`convert_message_to_proto`, :class:`VoteRequest` and :class:`AppendEntriesRequest` are
defined here. ``docs/migration/orbit-rs.md`` maps all names and explains the differences.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit_net._cluster.raft.core import messages
from orbit_net.client import ConnectionPool, PoolStats, TransportConfig
from orbit_net.directory import NodeResolver
from orbit_net.errors import ClusterError, ConfigurationError, InternalError, NetworkError, OrbitError, OrbitTimeout
from orbit_net.health import OrbitHealthService, ServingStatus
from orbit_net.messaging import OrbitConnectionService, current_message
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
    TransactionMessageConverter,
    TransactionMessageSender,
    TransactionOperation,
    TransactionState,
    TransactionVote,
    Vote,
    VoteKind,
)

if TYPE_CHECKING:
    from collections.abc import Iterable

    from orbit_net.raft import Entry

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

convert_message_to_proto: Final = TransactionMessageConverter.to_proto
"""Convert a transaction message to its protobuf form."""


class VoteRequest(messages.VoteRequest):
    """RequestVote with Orbit-RS's constructor, which has no recipient: the transport gets that separately.

    Use it only for sending; :func:`dataclasses.replace` does not work on it.
    """

    __slots__ = ()

    def __init__(self, term: int, candidate_id: NodeId | str, last_log_index: int, last_log_term: int) -> None:
        super().__init__(term, str(candidate_id), "", last_log_index, last_log_term)


class AppendEntriesRequest(messages.AppendEntriesRequest):
    """AppendEntries with Orbit-RS's constructor, which has no recipient, so one request can go to several nodes.

    Use it only for sending; :func:`dataclasses.replace` does not work on it.
    """

    __slots__ = ()

    def __init__(
        self,
        term: int,
        leader_id: NodeId | str,
        prev_log_index: int,
        prev_log_term: int,
        entries: Iterable[Entry] = (),
        leader_commit: int = 0,
    ) -> None:
        super().__init__(term, str(leader_id), "", prev_log_index, prev_log_term, tuple(entries), leader_commit)
