"""The configuration of a cluster node, loaded from code, a TOML file and the environment."""

from __future__ import annotations

import os
from dataclasses import dataclass, field, fields
from ipaddress import ip_address
from typing import TYPE_CHECKING, Any, Final, Self

from orbit_net._base.public import set_module
from orbit_net._base.read_only import ReadOnlyDict
from orbit_net._base.switches import FILE_VARIABLE
from orbit_net._base.validation import instance, invalid_argument
from orbit_net._orbit_node.node.configuration.errors import ConfigIssue, ConfigValidationError
from orbit_net._orbit_node.node.configuration.keys import KEYS, NODE_RAFT, PEERS, SECTIONS
from orbit_net._orbit_node.node.configuration.kinds import WrongValue
from orbit_net._orbit_node.node.configuration.sections import (
    MEMORY,
    DirectorySettings,
    DrainLimits,
    NodeSettings,
    StateSettings,
    TelemetrySettings,
)
from orbit_net._orbit_node.node.configuration.sources import read_settings
from orbit_net._orbit_node.node.configuration.unused import unsafe_keys, unused_keys, warn
from orbit_net._orbit_node.settings import ActorSettings
from orbit_net._rpc.transport.sockets.address import TcpAddress
from orbit_net._transports.common.feature_settings import (
    MAX_RAFT_MEMBERS,
    ParticipantConfig,
    RaftConfig,
    TransactionConfig,
)
from orbit_net._transports.common.model.convert import MAX_NAME
from orbit_net.client import TransportConfig
from orbit_net.errors import ConfigurationError
from orbit_net.model import NodeId
from orbit_net.net import parse_target
from orbit_net.security import ClusterSecurity
from orbit_net.server import ServerSettings, WebSettings

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping

    from orbit_net._orbit_node.node.configuration.sources import Setting, Settings


_LISTEN: Final = "127.0.0.1:50051"


@set_module("orbit_net.node")
@dataclass(frozen=True, slots=True, kw_only=True)
class NodeConfig:
    """The complete configuration of a node. :meth:`load` reads it from a TOML file and the environment.

    ``peers`` maps node names, including this node's, to addresses. The peers are the initial Raft members, the node
    list of the static actor directory, and the nodes that initially store the actor state of transactions. With no
    peers, the node runs alone.

    Each other field is the settings object of one component, documented with its class. ``participants``, and the
    callbacks in ``security`` and ``server``, can be set only in code. Raises :class:`ConfigValidationError` if settings
    contradict each other.

    Example::

        config = NodeConfig(node=NodeSettings("a"), peers={"a": "10.0.0.1:50051", "b": "10.0.0.2:50051"})
    """

    node: NodeSettings
    peers: Mapping[str, str] = field(default_factory=dict)
    directory: DirectorySettings = field(default_factory=DirectorySettings)
    state: StateSettings = field(default_factory=StateSettings)
    security: ClusterSecurity | None = None
    server: ServerSettings = field(default_factory=ServerSettings)
    web: WebSettings | None = None
    transport: TransportConfig = field(default_factory=TransportConfig)
    actors: ActorSettings = field(default_factory=ActorSettings)
    raft: RaftConfig = field(default_factory=lambda: NODE_RAFT)
    transactions: TransactionConfig = field(default_factory=TransactionConfig)
    participants: ParticipantConfig = field(default_factory=ParticipantConfig)
    telemetry: TelemetrySettings = field(default_factory=TelemetrySettings)
    drain: DrainLimits = field(default_factory=DrainLimits)

    def __post_init__(self) -> None:
        kinds = {**SECTIONS, "security": ClusterSecurity, "participants": ParticipantConfig, "web": WebSettings}
        for name, kind in kinds.items():
            instance(f"NodeConfig.{name}", getattr(self, name), kind, optional=name in ("security", "web"))
        try:
            peers = KEYS[PEERS].kind.read(self.peers)
        except WrongValue as error:
            raise invalid_argument(f"NodeConfig.peers{error.item}", error.value, error.allowed) from None
        object.__setattr__(self, "peers", ReadOnlyDict(peers))
        if self.raft is NODE_RAFT:
            object.__setattr__(self, "raft", RaftConfig(election_timeout=_election_timeout(self._value)))
        mistakes = [ConfigIssue(keys[0], text) for keys, text in _contradictions(self._value, frozenset())]
        if mistakes:
            raise ConfigValidationError(mistakes)

    def _value(self, name: str) -> Any:
        value: Any = self
        for part in name.split("."):
            value = getattr(value, part)
        return value

    @classmethod
    def load(
        cls, file: str | os.PathLike[str] | None = None, *, environment: Mapping[str, str] | None = None, **given: Any
    ) -> Self:
        """Load the configuration from a TOML file and the environment (default: ``os.environ``).

        Without ``file``, the file named by ``ORBIT_NET_CONFIG`` is read, if that is set. Keyword arguments such as
        ``node={"name": "b"}`` override the file, and the file overrides the environment. Raises
        :class:`ConfigValidationError`, which lists every error with its source location.
        """
        environment = os.environ if environment is None else environment
        settings = read_settings(file or environment.get(FILE_VARIABLE) or None, environment, given)
        config = cls.of(settings)
        warn(unused_keys(settings))
        return config

    @classmethod
    def of(cls, settings: Settings) -> Self:
        """Build a node configuration from settings that were already read from code, a file and the environment.

        Raises :class:`ConfigValidationError` if they are invalid.
        """
        mistakes = list(settings.mistakes)
        wrong = frozenset(mistake.key for mistake in mistakes)
        sections = {}
        for section in SECTIONS:
            if not any(key.startswith(f"{section}.") for key in wrong):
                try:
                    sections[section] = _section(section, settings.keys)
                except ConfigurationError as error:
                    mistakes.append(_section_error(section, str(error), settings.keys))
        mistakes += unsafe_keys(settings)
        trusted = settings.keys["security.trusted"]
        if trusted.place.startswith("$") and sections.get("security", False) is None:
            text = "security.trusted is set but empty, which would turn security off; give it a value, or unset it"
            mistakes.append(ConfigIssue("security.trusted", text, trusted.place))
        for keys, text in _contradictions(lambda name: settings.keys[name].value, wrong):
            mistakes.append(ConfigIssue(keys[0], text, _place(keys, settings.keys)))
        if mistakes:
            raise ConfigValidationError(sorted(mistakes, key=_order))
        return cls(peers=settings.keys[PEERS].value, **sections)

    # --- derived values ----------------------------------------------------------------------------

    @property
    def node_id(self) -> NodeId:
        """The node's ID."""
        return NodeId(self.node.name, self.node.namespace)

    @property
    def listen(self) -> str:
        """The address that the node listens on."""
        return _listen(self.node.name, self.node.listen, self.peers)

    @property
    def has_raft(self) -> bool:
        """Whether the node runs Raft."""
        return self.node.raft or self.directory.kind == "raft"

    @property
    def folder(self) -> str | None:
        """The data directory, or None if the node keeps everything in memory."""
        return None if self.node.in_memory else self.node.data

    def address(self, listening: str) -> TcpAddress:
        """Return the address that other nodes connect to, given the bound address ``listening``."""
        found = parse_target(self.node.advertise or self.peers.get(self.node.name) or listening)
        assert isinstance(found, TcpAddress)
        return found


def _election_timeout(value: Callable[[str], Any]) -> tuple[float, float]:
    """Return a node's default election timeout. An election must fit into a lease and into a proposal."""
    low = min(NODE_RAFT.election_timeout[0], value("raft.proposal_timeout") / 5)
    if value("directory.kind") == "raft":
        low = min(low, value("directory.lease") / 10)
    is_alone = len(value(PEERS)) <= 1 and not value("node.joins")  # it would only start later
    shortest = RaftConfig().election_timeout
    return shortest if is_alone or low < shortest[0] else (low, 2 * low)


def _section(section: str, settings: Mapping[str, Setting]) -> Any:
    """Build the settings object of one section."""
    names = [name for name in KEYS if name.startswith(f"{section}.")]
    # Pass only the keys that were set: a default may depend on the other values.
    given = {name.partition(".")[2]: settings[name].value for name in names if settings[name].place != "default"}
    if section == "raft":
        given.setdefault("election_timeout", _election_timeout(lambda name: settings[name].value))
    made = SECTIONS[section](**given)
    if section == "web":
        return made.web_settings()
    return made.cluster_security() if section == "security" else made


def _section_error(section: str, text: str, settings: Mapping[str, Setting]) -> ConfigIssue:
    """Convert a settings object's validation error to one that names configuration keys."""
    kind = "WebSettings" if section == "web" else SECTIONS[section].__name__
    # The error text contains the field names, which identify the keys.
    meant = [
        f"{section}.{one.name}"
        for one in fields(SECTIONS[section])
        if one.name in text and f"{section}.{one.name}" in KEYS
    ]
    text = text.replace(f"{kind}.", f"{section}.")
    meant.sort(key=lambda name: not text.startswith(f"{name} "))
    text = text if text.startswith(f"{section}.") else f"{section}: {text}"
    return ConfigIssue(meant[0] if meant else section, text, _place(meant or KEYS, settings))


def _place(keys: Iterable[str], settings: Mapping[str, Setting]) -> str:
    """Return the source location of the first of ``keys`` that is set, or an empty string."""
    places = (settings[key].place for key in keys)
    return next((place for place in places if place not in ("default", "the program")), "")


def _order(mistake: ConfigIssue) -> tuple[str, int]:
    file, _, line = mistake.place.rpartition(":")
    return (file, int(line)) if line.isdigit() else (mistake.place, 0)


# --- consistency rules -------------------------------------------------------------------------------


def _listen(name: str, listen: str | None, peers: Mapping[str, str]) -> str:
    return listen or peers.get(name) or _LISTEN


def _listed(name: str, peers: Mapping[str, str]) -> str | None:
    if not peers or name in peers:
        return None
    return f"node.name is {name!r}; it must be one of the peers, {', '.join(sorted(peers))}"


def _reachable(advertise: str | None, name: str, listen: str | None, peers: Mapping[str, str]) -> str | None:
    if advertise is not None or name in peers:
        return None
    where = parse_target(_listen(name, listen, peers))
    if isinstance(where, TcpAddress) and not (
        where.literal and ip_address(where.host.partition("%")[0]).is_unspecified
    ):
        return None
    return f"node.advertise is missing: other nodes cannot connect to {where}; set it to host:port"


def _has_data_folder(data: str | None, raft: object, kind: str) -> str | None:
    if data is not None or not (raft or kind == "raft"):
        return None
    return f"node.data is missing: Raft needs a directory for its log (or '{MEMORY}', for tests only)"


def _has_endpoints(endpoints: tuple[str, ...], kind: str) -> str | None:
    if kind == "etcd" and not endpoints:
        return "directory.endpoints is missing; it must list the etcd members, each as host:port"
    if kind != "etcd" and endpoints:
        return f"directory.endpoints is set, but directory.kind is {kind!r}; set the kind to 'etcd' or remove them"
    return None


def _can_protect(protected: object, kind: str, raft: object) -> str | None:
    if not protected or kind != "etcd" or raft:
        return None
    return "directory.protected has no effect on an external etcd: remove it, and restrict the prefix with etcd's roles"


def _has_database(password: str | None, postgres: str | None) -> str | None:
    return None if password is None or postgres else "state.password is set, but state.postgres is missing"


def _fits_directory(name: str, namespace: str, kind: str) -> str | None:
    length = len(name + namespace)
    if length <= MAX_NAME or kind == "static":  # that directory stores no names
        return None
    return f"node.name and node.namespace have {length} characters together; at most {MAX_NAME} are allowed"


def _fits_raft(peers: Mapping[str, str], raft: object, kind: str, joins: object) -> str | None:
    if len(peers) <= MAX_RAFT_MEMBERS or joins or not (raft or kind == "raft"):
        return None
    return f"peers has {len(peers)} nodes; Raft allows at most {MAX_RAFT_MEMBERS}"


_RULES: Final[tuple[tuple[tuple[str, ...], Callable[..., str | None]], ...]] = (
    (("node.name", "peers"), _listed),
    (("node.name", "node.namespace", "directory.kind"), _fits_directory),
    (("peers", "node.raft", "directory.kind", "node.joins"), _fits_raft),
    (("node.advertise", "node.name", "node.listen", "peers"), _reachable),
    (("node.data", "node.raft", "directory.kind"), _has_data_folder),
    (("directory.endpoints", "directory.kind"), _has_endpoints),
    (("directory.protected", "directory.kind", "node.raft"), _can_protect),
    (("state.password", "state.postgres"), _has_database),
)
"""Rules over several keys. An error is reported for the first key of its rule."""


def _contradictions(value: Callable[[str], Any], wrong: frozenset[str]) -> Iterator[tuple[tuple[str, ...], str]]:
    """Yield the keys and the message of each violated rule. Rules that involve an invalid key are skipped."""
    for keys, rule in _RULES:
        if wrong.isdisjoint(keys):
            text = rule(*map(value, keys))
            if text is not None:
                yield keys, text
