"""Raft: replicated state machines that survive the loss of a minority of their nodes.

:class:`RaftConsensus` runs the algorithm with a :class:`Storage` and a :class:`RaftTransport`. :class:`RaftMember` runs
that over gRPC, with readiness and a hand-over of the leadership.
"""

from typing import TYPE_CHECKING

from orbit_net._base.lazy import lazy_exports
from orbit_net._transports.common.feature_settings import CoreConfig, RaftConfig
from orbit_net._transports.raft.commands import (
    CoordinatorAssignment,
    ElectLeader,
    HeartBeat,
    NodeJoin,
    NodeLeave,
    RaftCommand,
    UserCommand,
    decode_command,
    encode_command,
)
from orbit_net._transports.raft.core.membership import Membership
from orbit_net._transports.raft.core.messages import (
    AppendEntriesRequest,
    AppendEntriesResponse,
    CoreStatus,
    Entry,
    HardState,
    InstallSnapshot,
    Message,
    ReadState,
    Ready,
    Role,
    Snapshot,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)

if TYPE_CHECKING:
    from orbit_net._transports.raft.applying.waiters import Applied
    from orbit_net._transports.raft.consensus import RaftConsensus
    from orbit_net._transports.raft.key_value.client import ReplicatedKeyValue
    from orbit_net._transports.raft.key_value.copy_on_write import CopyOnWriteDict
    from orbit_net._transports.raft.key_value.store import KeyValueStore
    from orbit_net._transports.raft.member.member import RaftMember
    from orbit_net._transports.raft.sending.grpc_transport import GrpcRaftTransport
    from orbit_net._transports.raft.service import RaftService, start_raft_server
    from orbit_net._transports.raft.state_machine import IncrementalStateMachine, RaftEventHandler, StateMachine
    from orbit_net._transports.raft.storage.disk import DurableStorage
    from orbit_net._transports.raft.storage.memory import MemoryStorage, Recovered, Storage
    from orbit_net._transports.raft.transport import RaftTransport, Receiver
else:
    __getattr__, __dir__ = lazy_exports(
        __name__,
        {
            "orbit_net._transports.raft.consensus": ["RaftConsensus"],
            "orbit_net._transports.raft.key_value.copy_on_write": ["CopyOnWriteDict"],
            "orbit_net._transports.raft.member.member": ["RaftMember"],
            "orbit_net._transports.raft.sending.grpc_transport": ["GrpcRaftTransport"],
            "orbit_net._transports.raft.key_value.client": ["ReplicatedKeyValue"],
            "orbit_net._transports.raft.key_value.store": ["KeyValueStore"],
            "orbit_net._transports.raft.service": ["RaftService", "start_raft_server"],
            "orbit_net._transports.raft.state_machine": ["IncrementalStateMachine", "RaftEventHandler", "StateMachine"],
            "orbit_net._transports.raft.storage.disk": ["DurableStorage"],
            "orbit_net._transports.raft.storage.memory": ["MemoryStorage", "Recovered", "Storage"],
            "orbit_net._transports.raft.transport": ["RaftTransport", "Receiver"],
            "orbit_net._transports.raft.applying.waiters": ["Applied"],
        },
    )

__all__ = [
    "AppendEntriesRequest",
    "AppendEntriesResponse",
    "Applied",
    "CoordinatorAssignment",
    "CopyOnWriteDict",
    "CoreConfig",
    "CoreStatus",
    "DurableStorage",
    "ElectLeader",
    "Entry",
    "GrpcRaftTransport",
    "HardState",
    "HeartBeat",
    "IncrementalStateMachine",
    "InstallSnapshot",
    "KeyValueStore",
    "Membership",
    "MemoryStorage",
    "Message",
    "NodeJoin",
    "NodeLeave",
    "RaftCommand",
    "RaftConfig",
    "RaftConsensus",
    "RaftEventHandler",
    "RaftMember",
    "RaftService",
    "RaftTransport",
    "ReadState",
    "Ready",
    "Receiver",
    "Recovered",
    "ReplicatedKeyValue",
    "Role",
    "Snapshot",
    "StateMachine",
    "Storage",
    "TimeoutNow",
    "UserCommand",
    "VoteRequest",
    "VoteResponse",
    "decode_command",
    "encode_command",
    "start_raft_server",
]
