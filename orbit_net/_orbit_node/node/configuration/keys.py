"""The table of a node's configuration keys, used for files, environment variables, error messages and the docs."""

from __future__ import annotations

from dataclasses import dataclass, fields
from difflib import SequenceMatcher
from typing import TYPE_CHECKING, Any, Final

from orbit_net._orbit_node.node.configuration.kinds import (
    Bytes,
    Choice,
    Count,
    Factor,
    Flag,
    HostPort,
    Span,
    SpanRange,
    StatusName,
    Table,
    is_secret,
)
from orbit_net._orbit_node.node.configuration.sections import (
    DirectorySettings,
    DrainLimits,
    NodeSettings,
    SecuritySettings,
    StateSettings,
    TelemetrySettings,
    WebSection,
)
from orbit_net._orbit_node.settings import ActorSettings
from orbit_net._rpc.overload.shedding import SHED_STATUSES
from orbit_net._transports.common.feature_settings import RaftConfig, TransactionConfig
from orbit_net.client import TransportConfig
from orbit_net.server import ServerSettings

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from orbit_net._orbit_node.node.configuration.kinds import ValueKind


PREFIX: Final = "ORBIT_NET_"
"""The prefix of the environment variables."""
PEERS: Final = "peers"
"""The only top-level key; its value is a table of node names."""

SECTIONS: Final[Mapping[str, type]] = {
    "node": NodeSettings,
    "directory": DirectorySettings,
    "state": StateSettings,
    "security": SecuritySettings,
    "server": ServerSettings,
    "web": WebSection,
    "transport": TransportConfig,
    "actors": ActorSettings,
    "raft": RaftConfig,
    "transactions": TransactionConfig,
    "telemetry": TelemetrySettings,
    "drain": DrainLimits,
}
"""The settings class of each section."""

REQUIRED: Final = "node.name"


@dataclass(frozen=True, slots=True)
class Key:
    """A configuration key: its name (``section.name``), value type, description and default."""

    name: str
    kind: ValueKind
    about: str
    default: Any = None

    @property
    def variable(self) -> str:
        """The environment variable that sets this key."""
        return PREFIX + self.name.replace(".", "_").upper()

    @property
    def secret(self) -> bool:
        """Whether the value must be redacted in all output."""
        return is_secret(self.kind)


_TIME: Final = Span()
_MAYBE: Final = Span(optional=True)

NODE_RAFT: Final = RaftConfig(election_timeout=(1.0, 2.0))
"""A node's defaults. Its election timeout is etcd's, and outlasts the garbage collector: 0.65 s at 20,000 actors."""

_OF_PARTS: Final[Mapping[str, Mapping[str, tuple[ValueKind, str]]]] = {
    "server": {
        "max_concurrent_streams": (Count(), "concurrent calls per connection"),
        "max_receive_message": (Bytes(), "maximum size of a request; default: `transport.max_message_size`"),
        "max_request_memory": (Bytes(), "memory for all requests together; default: a quarter of the process's limit"),
        "max_header_list": (Bytes(1_024), "maximum size of a request's headers"),
        "compression": (Choice(("gzip", "deflate", "zstd")), "compression of responses; default: none"),
        "backlog": (Count(), "length of the listening socket's accept queue"),
        "hide_methods": (Flag(), "run interceptors for calls to unknown methods too"),
        "cancellation": (Choice(("once", "anyio")), "on asyncio, cancel a handler once, or at every await as anyio"),
        "cleanup_timeout": (_TIME, "time for the cleanup of a handler that was cancelled once"),
        "overload_status": (StatusName(SHED_STATUSES), "status of a gRPC call that is shed"),
    },
    "transport": {
        "max_connections_per_endpoint": (Count(), "maximum connections to one other node"),
        "connect_timeout": (_TIME, "timeout of one connection attempt"),
        "request_timeout": (_TIME, "timeout of one call attempt, and the default timeout of an actor invocation"),
        "keep_alive_interval": (_MAYBE, "idle time before an HTTP/2 keepalive ping is sent"),
        "keep_alive_timeout": (_TIME, "timeout for the response to a keepalive ping"),
        "max_message_size": (Bytes(), "maximum size of a message, in both directions"),
        "retry_attempts": (Count(0), "retries after the first attempt"),
        "retry_backoff_initial": (_TIME, "delay before the first retry"),
        "retry_backoff_multiplier": (Factor(), "factor by which each further retry delay grows"),
        "tcp_keepalive": (_MAYBE, "idle time before TCP keepalive probes are sent"),
        "http2_adaptive_window": (Flag(), "grow flow-control windows to the bandwidth-delay product"),
        "max_header_list": (Bytes(1_024), "maximum size of a response's headers, and of its trailers"),
    },
    "actors": {
        "idle": (_TIME, "idle time after which an actor is deactivated"),
        "max_actors": (Count(), "maximum active actors on the node"),
        "max_mailbox": (Count(), "maximum queued invocations per actor"),
        "deactivation": (_TIME, "timeout of `on_deactivate`"),
        "cancel_lost": (Flag(), "cancel methods when the node loses its lease"),
        "slow_turn": (_TIME, "a method that runs for longer is logged and shown by `status`"),
        "max_turn": (_MAYBE, "a method that runs for longer is cancelled"),
    },
    "raft": {
        "election_timeout": (
            SpanRange(),
            "range of the random election timeout; shorter by default without peers, or to fit a short lease",
        ),
        "heartbeat_interval": (_TIME, "interval between a leader's heartbeats"),
        "tick": (_TIME, "resolution of the election and heartbeat timers"),
        "snapshot_threshold": (Count(), "entries after which the log is compacted"),
        "max_snapshot": (Bytes(), "maximum size of a received snapshot; default: 45 % of the free disk, or 1 GiB"),
        "proposal_timeout": (_TIME, "default timeout of a proposal"),
        "forward": (Flag(), "send the proposals and reads of `node.raft` to the leader"),
        "max_idempotency_keys": (Count(), "idempotency keys of `node.raft` that the group retains"),
    },
    "transactions": {
        "timeout": (_TIME, "timeout of a transaction's prepare phase"),
        "idle_timeout": (_TIME, "how long a transaction may stay open before it is prepared"),
        "completion_timeout": (_TIME, "how long a commit waits for all participants to apply it"),
        "resend_initial": (_TIME, "initial delay before a message is resent to a silent participant"),
        "resend_max": (_TIME, "maximum of that resend delay"),
        "lock_timeout": (_TIME, "wait behind this node's other transactions on the same actors; participants wait 1 s"),
        "max_transactions": (Count(), "maximum concurrent transactions"),
        "max_operations": (Count(), "maximum operations per transaction"),
    },
}
"""The fields of the components' settings that files and variables can set. Code can set all fields."""


def _keys() -> Iterator[Key]:
    for section, settings in SECTIONS.items():
        if section == "directory":
            about = "the cluster's nodes, including this one, by name and address"
            yield Key(PEERS, Table(HostPort()), about, {})
        if section in _OF_PARTS:
            defaults = NODE_RAFT if settings is RaftConfig else settings()
            for name, (kind, about) in _OF_PARTS[section].items():
                yield Key(f"{section}.{name}", kind, about, getattr(defaults, name))
        else:
            defaults = settings("-") if settings is NodeSettings else settings()
            for field in fields(settings):
                name, default = f"{section}.{field.name}", getattr(defaults, field.name)
                yield Key(name, field.metadata["kind"], field.metadata["about"], None if name == REQUIRED else default)


KEYS: Final[Mapping[str, Key]] = {key.name: key for key in _keys()}
"""All keys by name, in the order of the documentation."""


def nearest(name: str) -> str:
    """Return the known key or section that is most similar to the unknown ``name``."""
    section, _, last = name.rpartition(".")

    def likeness(known: str) -> float:
        of, _, known_last = known.rpartition(".")
        # Most errors are a misspelled name, or a name in the wrong section.
        alike = SequenceMatcher(None, last, known_last).ratio()
        return alike + (SequenceMatcher(None, section, of).ratio() if section else 0.5 * (of == ""))

    return max([*KEYS, *SECTIONS], key=likeness)
