"""The sections of a node's configuration that are its own; the others are settings of the parts."""

from __future__ import annotations

from dataclasses import MISSING, dataclass, field, fields
from typing import TYPE_CHECKING, Any, Final, Literal

from orbit_net._base.public import set_module
from orbit_net._base.read_only import ReadOnlyDict
from orbit_net._base.validation import shown
from orbit_net._cluster.node.kinds import (
    Choice,
    FilePath,
    Flag,
    HostPort,
    Listing,
    Secret,
    Span,
    Table,
    Text,
    ValueKind,
    WholeSeconds,
    WrongValue,
    is_secret,
)
from orbit_net.directory import EtcdSettings
from orbit_net.errors import ConfigurationError
from orbit_net.model import NodeId
from orbit_net.net import TlsConfig
from orbit_net.security import ClusterSecret, ClusterSecurity

if TYPE_CHECKING:
    from collections.abc import Mapping


MEMORY: Final = ":memory:"
"""Instead of a folder: what a node promises is forgotten when it ends."""

_NAME: Final = "text without round brackets"


def key(kind: ValueKind, about: str, default: Any = MISSING, factory: Any = MISSING) -> Any:
    """Return a field that a file may set: its kind, and what it is for."""
    options: dict[str, Any] = {"repr": not is_secret(kind), "metadata": {"kind": kind, "about": about}}
    if factory is not MISSING:
        return field(default_factory=factory, **options)
    return field(**options) if default is MISSING else field(default=default, **options)


class _Section:
    """Settings whose fields are checked by their kinds."""

    __slots__ = ()

    def __post_init__(self) -> None:
        for one in fields(self):  # type: ignore[arg-type]  # the subclasses are dataclasses
            value = getattr(self, one.name)
            if value is None and one.default is None:
                continue
            try:
                checked = one.metadata["kind"].read(value)
            except WrongValue as error:
                text = "***" if is_secret(one.metadata["kind"]) else shown(error.value, 100)
                name = f"{type(self).__name__}.{one.name}{error.item}"
                raise ConfigurationError(f"{name} is {text}; it must be {error.allowed}") from None
            object.__setattr__(self, one.name, ReadOnlyDict(checked) if isinstance(checked, dict) else checked)


@set_module("orbit_net.node")
@dataclass(frozen=True, slots=True)
class NodeSettings(_Section):
    """Who a node is, and where."""

    name: str = key(Text(_NAME, NodeId), "its name, unique in the cluster")
    namespace: str = key(
        Text("text without colons and round brackets", lambda text: NodeId("a", text)),
        "what the names of a cluster belong to",
        "default",
    )
    listen: str | None = key(
        HostPort(listening=True),
        "where it listens, port 0 for any; without it, its address among the peers, or else 127.0.0.1:50051",
        None,
    )
    advertise: str | None = key(
        HostPort(), "where others reach it; without it, its address among the peers, or else where it listens", None
    )
    data: str | None = key(
        FilePath(f"the path of a folder, or '{MEMORY}'"),
        f"the folder of what must survive a crash; `{MEMORY}` is for trials",
        None,
    )
    joins: bool = key(
        Flag(),
        "wait to be added to the members of a Raft cluster that is there already, instead of founding one",
        default=False,
    )
    replace_damaged: bool = key(
        Flag(),
        "put a damaged log of Raft aside, once, and get everything from the others",
        default=False,
    )
    raft: bool = key(
        Flag(), "take part in Raft with the peers, also where the directory does not need it", default=False
    )
    tags: Mapping[str, str] = key(Table(Text()), "labels, by which calls are balanced and actors placed", factory=dict)


@set_module("orbit_net.node")
@dataclass(frozen=True, slots=True)
class DirectorySettings(_Section):
    """Who knows where the nodes and their actors are."""

    kind: Literal["static", "raft", "etcd"] = key(
        Choice(("static", "raft", "etcd")),
        "the list of the peers (`static`), a key space that they replicate (`raft`), or a cluster of etcd (`etcd`)",
        "static",
    )
    endpoints: tuple[str, ...] = key(Listing(HostPort()), "the members of etcd", ())
    user: str | None = key(Text(), "who this node is to etcd", None)
    password: str | None = key(Secret(), "the password of that user", None)
    ca: str | None = key(FilePath(), "a PEM file with the authorities of etcd's certificates", None)
    certificate: str | None = key(FilePath(), "a PEM file with the certificate that etcd is shown", None)
    private_key: str | None = key(FilePath(), "the PEM file of its key", None)
    prefix: str = key(
        Text("text that begins, and does not end, with '/'", lambda text: EtcdSettings(prefix=text)),
        "what the keys of the directory begin with",
        "/orbit",
    )
    lease: int = key(WholeSeconds(2), "seconds after which a silent node is taken for dead", 10)

    @property
    def tls(self) -> TlsConfig | None:
        """The certificates for etcd; None without any."""
        if self.ca is None and self.certificate is None:
            return None
        return TlsConfig(certificate=self.certificate, private_key=self.private_key, ca=self.ca)


@set_module("orbit_net.node")
@dataclass(frozen=True, slots=True)
class SecuritySettings(_Section):
    """Who may speak for a node, as far as a file can say it."""

    certificate: str | None = key(
        FilePath(), "a PEM file with the certificate of the node, and its intermediates", None
    )
    private_key: str | None = key(FilePath(), "the PEM file of its key; files that change are read again", None)
    password: str | None = key(Secret(), "the password of an encrypted key", None)
    ca: str | None = key(FilePath(), "a PEM file with the authorities of the cluster", None)
    client_verification: Literal["none", "optional", "required"] = key(
        Choice(("none", "optional", "required")), "whether clients have to show a certificate", "none"
    )
    minimum_version: Literal["1.2", "1.3"] = key(Choice(("1.2", "1.3")), "the least version of TLS", "1.2")
    secrets: tuple[str, ...] = key(
        Listing(Secret("text of at least 16 bytes", ClusterSecret)),
        "what the nodes know and nobody else: the first is shown, each is accepted",
        (),
    )
    trusted: tuple[str, ...] = key(
        Listing(Text("a network, as '10.1.0.0/16'", lambda text: ClusterSecurity(trusted=[text]))),
        "networks whose hosts are believed without a proof",
        (),
    )

    def cluster_security(self) -> ClusterSecurity | None:
        """Return what the parts of a node take; None where nothing is set. Raises :class:`ConfigurationError`."""
        if self == SecuritySettings():
            return None
        tls = None
        if self.certificate is not None or self.ca is not None or self.private_key is not None:
            tls = TlsConfig(
                certificate=self.certificate,
                private_key=self.private_key,
                password=self.password,
                ca=self.ca,
                client_verification=self.client_verification,
                minimum_version=self.minimum_version,
            )
        secret = ClusterSecret(*self.secrets) if self.secrets else None
        return ClusterSecurity(tls=tls, secret=secret, trusted=self.trusted)


@set_module("orbit_net.node")
@dataclass(frozen=True, slots=True)
class TelemetrySettings(_Section):
    """What operators see."""

    metrics: str | None = key(
        HostPort(listening=True), "where Prometheus finds `/metrics`; needs the extra `prometheus`", None
    )
    log_level: Literal["debug", "info", "warning", "error"] = key(
        Choice(("debug", "info", "warning", "error")), "what `orbit-net serve` logs", "info"
    )
    log_format: Literal["text", "json"] = key(Choice(("text", "json")), "how it does", "text")
    reflection: bool = key(Flag(), "tell clients which services there are, and their messages", default=True)
    channelz: bool = key(Flag(), "tell clients what connections there are", default=True)


@set_module("orbit_net.node")
@dataclass(frozen=True, slots=True)
class DrainLimits(_Section):
    """How long each step may take when a node leaves, in seconds."""

    notice: float = key(
        Span(zero=True), "how long it serves on after it has said NOT_SERVING, for balancers that ask now and then", 0.0
    )
    leadership: float = key(Span(), "for another leader of Raft", 5.0)
    actors: float = key(Span(), "for the actors to finish and to go to other nodes", 30.0)
    calls: float = key(Span(), "for the calls that are open", 30.0)
