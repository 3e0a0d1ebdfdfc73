"""The keys of a node's configuration: one table for files, variables, programs, errors and the documentation."""

from __future__ import annotations

from dataclasses import dataclass, fields
from difflib import SequenceMatcher
from typing import TYPE_CHECKING, Any, Final

from orbit_net._cluster.node.kinds import (
    Bytes,
    Choice,
    Count,
    Factor,
    Flag,
    HostPort,
    Span,
    SpanRange,
    Table,
    is_secret,
)
from orbit_net._cluster.node.sections import (
    DirectorySettings,
    DrainLimits,
    NodeSettings,
    SecuritySettings,
    TelemetrySettings,
)
from orbit_net.client import TransportConfig
from orbit_net.messaging import ActorSettings
from orbit_net.raft import RaftConfig
from orbit_net.server import ServerSettings
from orbit_net.transactions import TransactionConfig

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from orbit_net._cluster.node.kinds import ValueKind


PREFIX: Final = "ORBIT_NET_"
"""What the variables begin with."""
PEERS: Final = "peers"
"""The key that is a table of names by itself."""

SECTIONS: Final[Mapping[str, type]] = {
    "node": NodeSettings,
    "directory": DirectorySettings,
    "security": SecuritySettings,
    "server": ServerSettings,
    "transport": TransportConfig,
    "actors": ActorSettings,
    "raft": RaftConfig,
    "transactions": TransactionConfig,
    "telemetry": TelemetrySettings,
    "drain": DrainLimits,
}
"""The settings that each section of a file makes."""

REQUIRED: Final = "node.name"


@dataclass(frozen=True, slots=True)
class Key:
    """What a file may set: ``section.name``, what its value may be, what it is for, and its default."""

    name: str
    kind: ValueKind
    about: str
    default: Any = None

    @property
    def variable(self) -> str:
        """The variable that sets it."""
        return PREFIX + self.name.replace(".", "_").upper()

    @property
    def secret(self) -> bool:
        """Whether nobody is shown its value."""
        return is_secret(self.kind)


_TIME: Final = Span()
_MAYBE: Final = Span(optional=True)

_OF_PARTS: Final[Mapping[str, Mapping[str, tuple[ValueKind, str]]]] = {
    "server": {
        "max_concurrent_streams": (Count(), "calls at a time on one connection"),
        "max_receive_message": (Bytes(), "the size of a request; without it, that of `transport.max_message_size`"),
        "max_header_list": (Bytes(1_024), "the size of a request's headers"),
        "compression": (Choice(("gzip", "deflate")), "how replies are compressed; without it, they are not"),
        "backlog": (Count(), "connections that the system holds before they are accepted"),
        "hide_methods": (Flag(), "have interceptors see calls of methods that do not exist"),
    },
    "transport": {
        "max_connections_per_endpoint": (Count(), "connections to one other node"),
        "connect_timeout": (_TIME, "for one attempt to connect"),
        "request_timeout": (_TIME, "for one attempt of a call, and for an invocation whose caller names no time"),
        "keep_alive_interval": (_MAYBE, "silence until the other end is asked whether it is there"),
        "keep_alive_timeout": (_TIME, "for its answer"),
        "max_message_size": (Bytes(), "the size of a message, both ways"),
        "retry_attempts": (Count(0), "retries after the first attempt"),
        "retry_backoff_initial": (_TIME, "the pause before the first retry"),
        "retry_backoff_multiplier": (Factor(), "how much longer each further pause is"),
        "tcp_keepalive": (_MAYBE, "the same silence for the system's own probes"),
        "http2_adaptive_window": (Flag(), "let windows grow to what the line holds"),
        "max_header_list": (Bytes(1_024), "the size of a response's headers, and of its trailers"),
    },
    "actors": {
        "idle": (_TIME, "after so long without an invocation an actor is deactivated"),
        "max_actors": (Count(), "actors at a time on the node"),
        "max_mailbox": (Count(), "invocations that wait for one actor"),
        "deactivation": (_TIME, "for `on_deactivate`"),
        "cancel_lost": (Flag(), "cancel methods when the node loses its lease"),
        "slow_turn": (_TIME, "a method that runs for longer is logged and shown by `status`"),
        "max_turn": (_MAYBE, "a method that runs for longer is cancelled"),
    },
    "raft": {
        "election_timeout": (SpanRange(), "silence after which a leader is taken for lost"),
        "heartbeat_interval": (_TIME, "between two signs of life of a leader"),
        "tick": (_TIME, "the grain of both"),
        "snapshot_threshold": (Count(), "entries after which the log is compacted"),
        "max_snapshot": (Bytes(), "the size of a snapshot of another node"),
        "proposal_timeout": (_TIME, "for a proposal whose caller names no time"),
    },
    "transactions": {
        "timeout": (_TIME, "for the votes of one transaction"),
        "idle_timeout": (_TIME, "how long one may collect operations"),
        "completion_timeout": (_TIME, "how long a commit waits until all have carried it out"),
        "resend_initial": (_TIME, "until a participant without an answer is told again"),
        "resend_max": (_TIME, "the longest time until then"),
        "lock_timeout": (_TIME, "how long a transaction waits for others that want the same actors"),
        "max_transactions": (Count(), "transactions at a time"),
        "max_operations": (Count(), "operations of one transaction"),
    },
}
"""What operators set of the settings of the parts; programs set all of it."""


def _keys() -> Iterator[Key]:
    for section, settings in SECTIONS.items():
        if section == "directory":
            about = "the nodes of the cluster, this one among them, and where each is reached"
            yield Key(PEERS, Table(HostPort()), about, {})
        if section in _OF_PARTS:
            defaults = settings()
            for name, (kind, about) in _OF_PARTS[section].items():
                yield Key(f"{section}.{name}", kind, about, getattr(defaults, name))
        else:
            defaults = settings("-") if settings is NodeSettings else settings()
            for field in fields(settings):
                name, default = f"{section}.{field.name}", getattr(defaults, field.name)
                yield Key(name, field.metadata["kind"], field.metadata["about"], None if name == REQUIRED else default)


KEYS: Final[Mapping[str, Key]] = {key.name: key for key in _keys()}
"""All that there are, by their names, in the order of the documentation."""


def nearest(name: str) -> str:
    """Return the key or section that is most like ``name``, which is none."""
    section, _, last = name.rpartition(".")

    def likeness(known: str) -> float:
        of, _, known_last = known.rpartition(".")
        # Most mistakes are one in a name, or a name in a wrong section.
        alike = SequenceMatcher(None, last, known_last).ratio()
        return alike + (SequenceMatcher(None, section, of).ratio() if section else 0.5 * (of == ""))

    return max([*KEYS, *SECTIONS], key=likeness)
