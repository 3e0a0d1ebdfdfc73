"""The configuration of a node."""

from __future__ import annotations

import os
from dataclasses import dataclass, field, fields
from ipaddress import ip_address
from typing import TYPE_CHECKING, Any, Final, Self

from orbit_net._base.public import set_module
from orbit_net._base.read_only import ReadOnlyDict
from orbit_net._base.validation import instance, invalid_argument
from orbit_net._cluster.node.config_errors import ConfigurationMistake, ConfigurationMistakes
from orbit_net._cluster.node.keys import KEYS, PEERS, SECTIONS
from orbit_net._cluster.node.kinds import WrongValue
from orbit_net._cluster.node.sections import MEMORY, DirectorySettings, DrainLimits, NodeSettings, TelemetrySettings
from orbit_net._cluster.node.sources import FILE_VARIABLE, read_settings
from orbit_net._rpc.transport.address import TcpAddress
from orbit_net.client import TransportConfig
from orbit_net.errors import ConfigurationError
from orbit_net.messaging import ActorSettings
from orbit_net.model import NodeId
from orbit_net.net import parse_target
from orbit_net.raft import RaftConfig
from orbit_net.security import ClusterSecurity
from orbit_net.server import ServerSettings
from orbit_net.transactions import ParticipantConfig, TransactionConfig

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping

    from orbit_net._cluster.node.sources import Setting, Settings


_LISTEN: Final = "127.0.0.1:50051"


@set_module("orbit_net.node")
@dataclass(frozen=True, slots=True, kw_only=True)
class NodeConfig:
    """All that a node is told before it begins. :meth:`load` reads it from a file and the environment.

    ``peers`` are the nodes of the cluster by their names, this one among them, and where each is reached. They are the
    first members of Raft, the list of the static directory, and the first homes of transactional state. Without any,
    the node is alone.

    ``participants``, and what only a program can say of ``security`` and ``server``, a file does not set; the other
    settings are those of the parts, each explained where it is defined. Raises :class:`ConfigurationMistakes` for what
    does not go together.

    Example::

        config = NodeConfig(node=NodeSettings("a"), peers={"a": "10.0.0.1:50051", "b": "10.0.0.2:50051"})
    """

    node: NodeSettings
    peers: Mapping[str, str] = field(default_factory=dict)
    directory: DirectorySettings = field(default_factory=DirectorySettings)
    security: ClusterSecurity | None = None
    server: ServerSettings = field(default_factory=ServerSettings)
    transport: TransportConfig = field(default_factory=TransportConfig)
    actors: ActorSettings = field(default_factory=ActorSettings)
    raft: RaftConfig = field(default_factory=RaftConfig)
    transactions: TransactionConfig = field(default_factory=TransactionConfig)
    participants: ParticipantConfig = field(default_factory=ParticipantConfig)
    telemetry: TelemetrySettings = field(default_factory=TelemetrySettings)
    drain: DrainLimits = field(default_factory=DrainLimits)

    def __post_init__(self) -> None:
        kinds = {**SECTIONS, "security": ClusterSecurity, "participants": ParticipantConfig}
        for name, kind in kinds.items():
            instance(f"NodeConfig.{name}", getattr(self, name), kind, optional=name == "security")
        try:
            peers = KEYS[PEERS].kind.read(self.peers)
        except WrongValue as error:
            raise invalid_argument(f"NodeConfig.peers{error.item}", error.value, error.allowed) from None
        object.__setattr__(self, "peers", ReadOnlyDict(peers))
        mistakes = [ConfigurationMistake(keys[0], text) for keys, text in _contradictions(self._value, frozenset())]
        if mistakes:
            raise ConfigurationMistakes(mistakes)

    def _value(self, name: str) -> Any:
        value: Any = self
        for part in name.split("."):
            value = getattr(value, part)
        return value

    @classmethod
    def load(
        cls, file: str | os.PathLike[str] | None = None, *, environment: Mapping[str, str] | None = None, **given: Any
    ) -> Self:
        """Return the configuration that a TOML file and the environment (``os.environ``) describe.

        Without a ``file``, ``ORBIT_NET_CONFIG`` may name one.
        What is ``given`` counts before the file, and the file before the environment: ``node={"name": "b"}``. Raises
        :class:`ConfigurationMistakes` with all that is wrong, each with its place.
        """
        environment = os.environ if environment is None else environment
        return cls.of(read_settings(file or environment.get(FILE_VARIABLE) or None, environment, given))

    @classmethod
    def of(cls, settings: Settings) -> Self:
        """Return the configuration that settings describe. Raises :class:`ConfigurationMistakes`."""
        mistakes = list(settings.mistakes)
        wrong = frozenset(mistake.key for mistake in mistakes)
        sections = {}
        for section in SECTIONS:
            if not any(key.startswith(f"{section}.") for key in wrong):
                try:
                    sections[section] = _section(section, settings.keys)
                except ConfigurationError as error:
                    mistakes.append(_misfit(section, str(error), settings.keys))
        trusted = settings.keys["security.trusted"]
        if trusted.place.startswith("$") and sections.get("security", False) is None:
            text = "security.trusted is set but empty, which would turn security off; give it a value, or unset it"
            mistakes.append(ConfigurationMistake("security.trusted", text, trusted.place))
        for keys, text in _contradictions(lambda name: settings.keys[name].value, wrong):
            mistakes.append(ConfigurationMistake(keys[0], text, _place(keys, settings.keys)))
        if mistakes:
            raise ConfigurationMistakes(sorted(mistakes, key=_order))
        return cls(peers=settings.keys[PEERS].value, **sections)

    # --- what follows from it ----------------------------------------------------------------------

    @property
    def node_id(self) -> NodeId:
        """Who the node is."""
        return NodeId(self.node.name, self.node.namespace)

    @property
    def listen(self) -> str:
        """Where it listens."""
        return _listen(self.node.name, self.node.listen, self.peers)

    @property
    def has_raft(self) -> bool:
        """Whether it takes part in Raft."""
        return self.node.raft or self.directory.kind == "raft"

    @property
    def folder(self) -> str | None:
        """Where it keeps what must survive a crash; None for the memory."""
        return None if self.node.data == MEMORY else self.node.data

    def address(self, listening: str) -> TcpAddress:
        """Return where others reach the node, once it is known where it is ``listening``."""
        found = parse_target(self.node.advertise or self.peers.get(self.node.name) or listening)
        assert isinstance(found, TcpAddress)
        return found


def _section(section: str, settings: Mapping[str, Setting]) -> Any:
    """Return the settings of a part; what nobody sets is left to it."""
    names = [name for name in KEYS if name.startswith(f"{section}.")]
    # The defaults of a part may depend on what else it is told.
    given = {name.partition(".")[2]: settings[name].value for name in names if settings[name].place != "default"}
    made = SECTIONS[section](**given)
    return made.cluster_security() if section == "security" else made


def _misfit(section: str, text: str, settings: Mapping[str, Setting]) -> ConfigurationMistake:
    """Return the mistake that the settings of a part have found, in the words of a file."""
    kind = SECTIONS[section].__name__
    # A part names its fields; that is how it is known which of the keys it means.
    meant = [
        f"{section}.{one.name}"
        for one in fields(SECTIONS[section])
        if one.name in text and f"{section}.{one.name}" in KEYS
    ]
    text = text.replace(f"{kind}.", f"{section}.")
    text = text if text.startswith(f"{section}.") else f"{section}: {text}"
    return ConfigurationMistake(meant[0] if meant else section, text, _place(meant or KEYS, settings))


def _place(keys: Iterable[str], settings: Mapping[str, Setting]) -> str:
    """Return where the first of some keys is set; nothing where none is."""
    places = (settings[key].place for key in keys)
    return next((place for place in places if place not in ("default", "the program")), "")


def _order(mistake: ConfigurationMistake) -> tuple[str, int]:
    file, _, line = mistake.place.rpartition(":")
    return (file, int(line)) if line.isdigit() else (mistake.place, 0)


# --- what has to go together -------------------------------------------------------------------------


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
    return f"node.advertise is missing; others cannot be told to connect to {where}: say host:port"


def _kept(data: str | None, raft: object, kind: str) -> str | None:
    if data is not None or not (raft or kind == "raft"):
        return None
    return f"node.data is missing; Raft needs a folder for its promises, or '{MEMORY}' for a trial"


def _asked(endpoints: tuple[str, ...], kind: str) -> str | None:
    if kind == "etcd" and not endpoints:
        return "directory.endpoints is missing; it must be a list of the members of etcd, each host:port"
    if kind != "etcd" and endpoints:
        return f"directory.endpoints is of no use with directory.kind {kind!r}; it must be 'etcd', or there are none"
    return None


_RULES: Final[tuple[tuple[tuple[str, ...], Callable[..., str | None]], ...]] = (
    (("node.name", "peers"), _listed),
    (("node.advertise", "node.name", "node.listen", "peers"), _reachable),
    (("node.data", "node.raft", "directory.kind"), _kept),
    (("directory.endpoints", "directory.kind"), _asked),
)
"""What is asked of some keys together; the first of them has the mistake."""


def _contradictions(value: Callable[[str], Any], wrong: frozenset[str]) -> Iterator[tuple[tuple[str, ...], str]]:
    """Yield what does not go together, and which keys: of those that are not wrong by themselves."""
    for keys, rule in _RULES:
        if wrong.isdisjoint(keys):
            text = rule(*map(value, keys))
            if text is not None:
                yield keys, text
