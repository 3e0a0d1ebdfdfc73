"""The arguments of an ``EmbeddedNode``, checked against each other, and what follows from them."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from orbit_net._base.validation import instance, invalid_argument
from orbit_net._node.access import check_access, check_identifies_nodes
from orbit_net._node.folder import DataFolder
from orbit_net._node.settings import PartSettings, read_settings
from orbit_net._node.topology import Topology, read_topology
from orbit_net._transports.common.auth.cluster_security import ClusterSecurity
from orbit_net._transports.common.auth.exposure import is_secured
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Mapping
    from os import PathLike

    from orbit_net._base.validation import Timeout
    from orbit_net._transports.common.feature_settings import ParticipantConfig, RaftConfig, TransactionConfig
    from orbit_net.client import TransportConfig
    from orbit_net.interceptor import Interceptor
    from orbit_net.raft import IncrementalStateMachine, StateMachine
    from orbit_net.server import ServerSettings, ServerStream
    from orbit_net.transactions import Behaviour, PostgresParticipant


@dataclass(kw_only=True, repr=False, eq=False)
class NodeArguments:
    """The arguments as the node documents them. Raises :class:`ConfigurationError`.

    Attributes:
        address: Where the node listens.
        folder: The node's folder, unless it has a shared log or stores nothing.
        served: The ``participants`` that are not retired.
    """

    name: str
    peers: Mapping[str, str]
    data: str | PathLike[str] | None
    actors: object
    reminder_timeout: Timeout
    shared_log: str | None
    participants: Mapping[str, Behaviour | PostgresParticipant | None] | None
    hosts: Mapping[str, str | Collection[str]] | None
    state_machine: StateMachine | IncrementalStateMachine | None
    voters: Collection[str] | None
    invoke: Any
    security: ClusterSecurity | None
    authenticate: Interceptor[ServerStream[Any, Any]] | None
    may_read: Callable[[ServerStream[Any, Any]], bool] | None
    anonymous: bool | None
    insecure: bool
    listen: str | None
    replaces: str | None
    raft: RaftConfig
    transactions: TransactionConfig | None
    participant_config: ParticipantConfig | None
    transport: TransportConfig | None
    server: ServerSettings | None

    topology: Topology = field(init=False)
    address: str = field(init=False)
    folder: DataFolder | None = field(init=False)
    served: Mapping[str, Behaviour | PostgresParticipant] = field(init=False)
    settings: PartSettings = field(init=False)

    def __post_init__(self) -> None:
        instance("security", self.security, ClusterSecurity)
        instance("insecure", self.insecure, bool, optional=False)
        instance("listen", self.listen, str)
        instance("replaces", self.replaces, str)
        check_access(self.security, self.authenticate, self.may_read, anonymous=self.anonymous)
        self.topology = read_topology(
            self.name, self.peers, self.voters, self.hosts, self.participants, has_machine=self.has_machine
        )
        if self.shared_log is not None:
            self._check_shared_log()
        self.served = {name: each for name, each in (self.participants or {}).items() if each is not None}
        self.address = self.listen or self.peers[self.name]
        self.folder = self._folder()
        # A coordinator also calls its own node.
        has_peers = self.has_transactions or (self.has_raft and bool(self.topology.others))
        if has_peers:
            check_identifies_nodes(self.security)
        self.settings = read_settings(
            self.raft,
            self.transactions,
            self.participant_config,
            self.transport,
            self.server,
            has_raft=self.has_raft,
            has_peers=has_peers,
        )

    def _check_shared_log(self) -> None:
        if self.topology.replicated_types:
            raise ConfigurationError(
                f"no node hosts {self.topology.replicated_types[0]!r}, and one with shared_log cannot replicate it: "
                "pass the same hosts to all nodes"
            )
        if not isinstance(self.shared_log, str):
            raise invalid_argument("shared_log", self.shared_log, "a PostgreSQL connection string", secret=True)
        if self.has_raft:
            raise ConfigurationError("actors and a state_machine need data= and a single worker: omit shared_log")
        if self.data is not None or self.replaces:
            raise ConfigurationError("a node with shared_log has no folder: omit data and replaces")

    def _folder(self) -> DataFolder | None:
        if self.data is not None:
            return DataFolder(self.data)
        if self.has_logs and self.shared_log is None:
            raise ConfigurationError("the node needs a folder on a durable disk for its logs: pass data='data/NAME'")
        return None

    @property
    def has_machine(self) -> bool:
        """Whether the node has Raft for more than replicated participants."""
        return self.state_machine is not None or self.actors is not None

    @property
    def has_raft(self) -> bool:
        """Whether the node is a voter of a Raft group from its start."""
        return self.has_machine or bool(self.topology.replicated_types)

    @property
    def has_transactions(self) -> bool:
        """Whether the node has a coordinator."""
        return self.participants is not None or self.hosts is not None or self.shared_log is not None

    @property
    def has_logs(self) -> bool:
        """Whether the node runs Raft or transactions."""
        return self.has_raft or self.has_transactions

    @property
    def may_be_exposed(self) -> bool:
        """Whether the node may listen beyond loopback."""
        return is_secured(self.security) or self.authenticate is not None or self.insecure
