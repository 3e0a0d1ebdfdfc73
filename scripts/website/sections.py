"""The order and the headings of the names on each page of the API reference."""

from __future__ import annotations

from fnmatch import fnmatchcase

_MAIN = "Main classes and functions"
_SECTIONS = {
    "client": {
        _MAIN: "Channel Stub UnaryCall ResponseStream ClientStream",
        "Call options and metadata": "CallOptions Metadata* Raw* OutgoingCall detached",
        "Connections": "ChannelSettings KeepaliveSettings BackoffPolicy Connectivity Subchannel*",
        "TLS and credentials": "Tls* Certificate CallCredentials AuthContext",
        "Retries and hedging": "ServiceConfig MethodConfig Retry* HedgingPolicy",
        "Load balancing": "Balancing PickFirst *RoundRobin LeastRequest RingHash Outlier* SuccessRate Failure*",
        "Name resolution": "Resolver Resol* Node* *_resolver",
        "Connection pools": "ConnectionPool PooledConnection TransportConfig Breaker*",
        "Statistics": "*Stats",
    },
    "server": {
        _MAIN: "Server ServerStream current_call Service blocking",
        "Settings and limits": "ServerSettings *Settings *Limits",
        "Processes and hosting": "serve_workers stop_on_signals BoundAddress AsgiApplication",
    },
    "sync": {
        _MAIN: "Channel Server Stub blocking",
        "Calls": "*Stream with_call CallInfo",
        "Actors": "connect Cluster*",
    },
    "errors": {
        "Main errors": "OrbitError RpcError ConfigurationError InvocationFailed",
        "Network and timeouts": "NetworkError Unavailable Connect* CallReset OrbitTimeout DeadlineExceeded",
        "Messages and protocols": "CodecError *codeError MessageTypeError MetadataError *ProtocolError",
        "Actors": "ClusterError *NotFound LeaseExpired Overloaded Save*",
        "Two-phase commit": "TransactionError Transaction*",
        "Raft and storage": "RaftError NotLeader ProposalDropped OutcomeUnknown StateMachineFailed Storage*",
    },
    "status": {_MAIN: "Status"},
    "details": {_MAIN: "RichStatus StatusDetailsCodec", "Detail messages": "ErrorInfo *"},
    "interceptor": {_MAIN: "Interceptor Call"},
    "codec": {_MAIN: "Codec"},
    "message": {
        _MAIN: "Message Enum ClosedEnum get_or_default",
        "Used by generated code": "field register_files *Base",
    },
    "health": {_MAIN: "HealthRegistry GrpcHealthService ServingStatus"},
    "testing": {
        _MAIN: "ChannelFor ActorCluster virtual_time VirtualClock",
        "In-memory network": "[Mm]emory*",
        "Faults": "Fault* *",
    },
    "node": {
        _MAIN: "EmbeddedNode exit_on_failure OrbitNode NodeConfig current_node",
        "Settings": "*Settings DrainLimits",
        "Configuration errors": "Config*",
    },
    "model": {
        "Actor references": "AddressableReference *Reference AddressableLease Key *Key key_*",
        "Nodes": "NodeId NodeInfo NodeCapabilities NodeLease NodeStatus",
        "Protobuf converters": "*Converter",
        "Messages": "Message Invocation* *",
    },
    "directory": {_MAIN: "StaticNodeResolver EtcdNodeResolver Etcd*", "Placement": "Placement by_tags choose"},
    "actors": {
        _MAIN: "Actor connect ClusterClient ActorProxy ActorRef current_invocation CurrentInvocation CurrentReminder",
        "Decorators": "transactional idempotent reentrant index stored_as",
        "Hosting": "ActorNode ActorSettings ActorServer Invoke",
        "Links between nodes": "Link* OrbitConnectionService current_message",
    },
    "transactions": {
        _MAIN: "TransactionNode TransactionCoordinator OpenTransaction Behaviour PostgresParticipant "
        "TransactionOperation",
        "Settings": "*Config",
        "Participants": "*Participant* ActorState REMOVE Removal",
        "Logs": "*Log Stored*",
        "Transport": "TransactionService *Sender BroadcastResult Delivery retry_table",
        "Protobuf converters": "*Converter",
        "Messages and states": "Transaction* [A-Z]*",
    },
    "raft": {
        _MAIN: "RaftConsensus RaftConfig RaftEventHandler Applied Membership Role",
        "State machines": "StateMachine *StateMachine *KeyValue* CopyOnWriteDict",
        "Storage": "*Storage Entry HardState Snapshot Recovered",
        "Transport": "*Transport RaftService Receiver start_raft_server",
        "Commands": "*Command CoordinatorAssignment ElectLeader HeartBeat Node* *_command",
        "Messages": "Message *Request *Response InstallSnapshot TimeoutNow",
        "Sans-IO core": "Core* Read*",
    },
    "security": {_MAIN: "ClusterSecurity ClusterSecret node_uri"},
    "observe": {
        _MAIN: "observe Observer Observation Event",
        "Call events": "Call* Attempt* Message* Retry*",
        "Connection and balancer events": "*Connection* Subchannel* Breaker* Outlier* Pick* ServerLoad Weights*",
        "Actor and directory events": "Actor* Invocation* Reminder* Save* Store* Lookup* Node* Owner*",
        "Raft and two-phase commit events": "Raft* Proposal* Snapshot* Apply* *Phase",
    },
    "telemetry": {_MAIN: "Metrics"},
    "benchmark": {_MAIN: "Run LoadSettings RepeatedCall Results"},
    "compiler": {_MAIN: "compile_protos load_protos generate write CompileError", "Comparing output": "*files*"},
    "net": {
        _MAIN: "connect listen Peer Connection *Stream",
        "Addresses": "*Address parse_* lookup",
        "TLS and proxies": "Credentials ENVIRONMENT",
    },
    "orbit_rs": {
        "Streaming": "OrbitConnectionService ConnectionServiceStub current_message",
        "Health": "OrbitHealthService HealthServiceStub ServingStatus",
        "Transactions": "GrpcTransactionMessageSender TransactionMessageSender TransactionServiceStub NodeResolver",
        "Raft": "GrpcRaftTransport RaftConsensus RaftConfig start_raft_server RaftTransport RaftConsensusStub",
        "Connection pool": "ConnectionPool TransportConfig PoolStats",
        "Raft messages": "VoteRequest VoteResponse AppendEntries*",
        "Transaction messages": "Prepare Vote* Commit Abort Acknowledge QueryStatus Stat* Transaction*",
        "Protobuf converters": "convert_message_to_proto *Converter",
        "Errors": "*Error OrbitTimeout",
        "Actors and nodes": "*",
    },
    "grpcio": {
        _MAIN: "install wrap_channel Servicers *secure_channel Channel server Server ServicerContext",
        "Calls and errors": "Call RpcContext Future* RpcError Status* Compression *MultiCallable",
        "Credentials": "*[Cc]redentials Auth* *[Cc]ertificate* LocalConnectionType",
        "Interceptors": "*[Ii]ntercept* ClientCallDetails",
        "Handlers": "*[Hh]andler*",
    },
    "grpcio.aio": {
        _MAIN: "*secure_channel Channel server Server Servicer*",
        "Calls and errors": "*Call *MultiCallable RpcContext Metadata EOF *Error",
        "Interceptors": "*Interceptor ClientCallDetails",
    },
}
"""The headings of each module, with glob patterns for their names. The first pattern that matches places a name."""


def sections(module: str, names: list[str]) -> dict[str, list[str]]:
    """Return the names by heading, in page order. A module without headings has one section, with an empty heading."""
    found: dict[str, list[str]] = {}
    for heading, patterns in _SECTIONS.get(module.removeprefix("orbit_net."), {}).items():
        for pattern in patterns.split():
            matches = [name for name in names if fnmatchcase(name, pattern)]
            if not matches:
                raise ValueError(f"the pattern {pattern!r} of {heading!r} matches no remaining name of {module}")
            found.setdefault(heading, []).extend(matches)
            names = [name for name in names if name not in matches]
    if names:
        found["Other names" if found else ""] = names
    return found
