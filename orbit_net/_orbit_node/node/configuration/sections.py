"""The node-level sections of a cluster node's configuration, such as ``[node]``, ``[security]`` and ``[drain]``."""

from __future__ import annotations

from dataclasses import MISSING, dataclass, field, fields
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Literal

from orbit_net._base.public import set_module
from orbit_net._base.read_only import ReadOnlyDict
from orbit_net._base.validation import shown
from orbit_net._orbit_node.node.configuration.kinds import (
    Choice,
    Count,
    FilePath,
    Flag,
    HostPort,
    Listing,
    MergePatch,
    Secret,
    Span,
    Table,
    Text,
    UrlPath,
    ValueKind,
    WholeSeconds,
    WrongValue,
    is_secret,
)
from orbit_net._rpc.transport.security.tls import UNSTATED_NONE
from orbit_net._transports.common.postgres import connection_string
from orbit_net.directory import EtcdSettings
from orbit_net.errors import ConfigurationError
from orbit_net.model import NodeId
from orbit_net.net import TlsConfig
from orbit_net.security import ClusterSecret, ClusterSecurity
from orbit_net.server import WebSettings

if TYPE_CHECKING:
    from collections.abc import Mapping


MEMORY: Final = ":memory:"
"""The ``node.data`` value that keeps all state in memory, so that it is lost when the node stops."""

_NAME: Final = "text without parentheses"


def key(kind: ValueKind, about: str, default: Any = MISSING, factory: Any = MISSING) -> Any:
    """Return a dataclass field for a configuration key with its value type and description."""
    options: dict[str, Any] = {"repr": not is_secret(kind), "metadata": {"kind": kind, "about": about}}
    if factory is not MISSING:
        return field(default_factory=factory, **options)
    return field(**options) if default is MISSING else field(default=default, **options)


class _Section:
    """Base class of settings whose fields are validated by their value types."""

    __slots__ = ()

    def __post_init__(self) -> None:
        for one in fields(self):  # type: ignore[arg-type]  # the subclasses are dataclasses
            value = getattr(self, one.name)
            if value is one.default:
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
    """The ``[node]`` section of a cluster node's configuration: its name, addresses and data directory."""

    name: str = key(Text(_NAME, NodeId), "the node's name, unique in the cluster")
    namespace: str = key(
        Text("text without colons or parentheses", lambda text: NodeId("a", text)),
        "the namespace of the cluster's node names",
        "default",
    )
    listen: str | None = key(
        HostPort(listening=True),
        "the listening address (port 0: any free port); default: the node's address in `peers`, else 127.0.0.1:50051",
        None,
    )
    advertise: str | None = key(
        HostPort(),
        "the address that other nodes connect to; default: the node's address in `peers`, else the listening address",
        None,
    )
    data: str | None = key(
        FilePath(f"the path of a folder, or '{MEMORY}'"),
        f"the data directory; `{MEMORY}` keeps nothing on disk and is for tests only",
        None,
    )
    joins: bool = key(
        Flag(),
        "wait to be added to an existing Raft cluster instead of founding one",
        default=False,
    )
    replace_damaged: bool = key(
        Flag(),
        "move a damaged Raft log aside, once, and catch up from the other nodes",
        default=False,
    )
    raft: bool = key(Flag(), "run Raft with the peers even if the directory does not need it", default=False)
    tags: Mapping[str, str] = key(Table(Text()), "labels used for load balancing and actor placement", factory=dict)
    insecure: bool = key(
        Flag(), "listen beyond loopback without `[security]`, where any host can then act as a node", default=False
    )
    anonymous: bool | None = key(
        Flag(),
        "admit clients that have neither the secret nor a certificate, unless the program passes `authenticate`; "
        "default: true",
        None,
    )

    def __post_init__(self) -> None:
        _Section.__post_init__(self)
        if self.data is not None and not self.in_memory:  # the program may change its working directory later
            object.__setattr__(self, "data", str(Path(self.data).absolute()))

    @property
    def in_memory(self) -> bool:
        """Whether ``data`` is ``:memory:``. A node without ``data`` stores nothing, not even in memory."""
        return self.data == MEMORY


@set_module("orbit_net.node")
@dataclass(frozen=True, slots=True)
class DirectorySettings(_Section):
    """The ``[directory]`` section of a node's configuration, which sets up the actor directory.

    The actor directory records the cluster's nodes and which of them hosts each actor.
    """

    kind: Literal["static", "raft", "etcd"] = key(
        Choice(("static", "raft", "etcd")),
        "the peer list (`static`), the peers' replicated key space (`raft`), or an external etcd cluster (`etcd`)",
        "static",
    )
    endpoints: tuple[str, ...] = key(Listing(HostPort()), "the addresses of the etcd members", ())
    user: str | None = key(Text(), "the etcd user name", None)
    password: str | None = key(Secret(), "the etcd password", None)
    ca: str | None = key(FilePath(), "PEM file with the CA certificates that verify etcd", None)
    certificate: str | None = key(FilePath(), "PEM file with the client certificate for etcd", None)
    private_key: str | None = key(FilePath(), "PEM file with the private key of that certificate", None)
    prefix: str = key(
        Text("text that begins, and does not end, with '/'", lambda text: EtcdSettings(prefix=text)),
        "the prefix of the directory's keys; nodes that differ in it run the same actors twice",
        "/orbit",
    )
    lease: int = key(WholeSeconds(2), "lease TTL: seconds after which an unresponsive node is considered dead", 10)
    rebalance: bool = key(
        Flag(), "with `raft` or `etcd`, hand durable actors to a node that joins or returns", default=True
    )
    protected: bool | None = key(
        Flag(),
        "keep clients from writing the cluster's own keys and leases in the built-in key space; "
        "default: true if the node authenticates by a secret or a certificate",
        None,
    )
    withdraw: bool = key(
        Flag(),
        "with `raft` or `etcd`, hand over actors and leadership while the peers cannot connect to this node",
        default=True,
    )

    @property
    def tls(self) -> TlsConfig | None:
        """The TLS configuration for etcd, or None if no certificate is set."""
        if self.ca is None and self.certificate is None:
            return None
        return TlsConfig(certificate=self.certificate, private_key=self.private_key, ca=self.ca)


@dataclass(frozen=True, slots=True)
class _ConnectionString(Secret):
    """A connection string of libpq. The error has the cause, because it cannot show the value."""

    allowed: str = "a URL such as 'postgresql://user@host:5432/database', or libpq's keyword=value pairs"

    def read(self, value: Any) -> str:
        text = Secret.read(self, value)
        try:
            connection_string.parse(text)
        except ConfigurationError as error:
            raise WrongValue(value, f"a valid connection string, but {error}") from None
        return text


@set_module("orbit_net.node")
@dataclass(frozen=True, slots=True)
class StateSettings(_Section):
    """The ``[state]`` section of a node's configuration: the store of durable actors' state and reminders.

    Without ``postgres`` it is the actor directory's key space or etcd, or for a single node SQLite in its data folder.
    """

    postgres: str | None = key(
        _ConnectionString(),
        "the PostgreSQL database for the state of durable actors; needs the extra `postgres`",
        None,
    )
    password: str | None = key(
        Secret(), "the PostgreSQL password, instead of one in `postgres`, `PGPASSWORD` or `.pgpass`", None
    )
    connections: int = key(Count(), "maximum pooled connections to PostgreSQL", 4)
    timeout: float = key(Span(), "timeout of one request to the state store", 10.0)


@set_module("orbit_net.node")
@dataclass(frozen=True, slots=True)
class SecuritySettings(_Section):
    """The ``[security]`` section: TLS, and how cluster nodes authenticate each other."""

    certificate: str | None = key(FilePath(), "PEM file with the node's certificate chain", None)
    private_key: str | None = key(FilePath(), "PEM file with the private key; changed files are reloaded", None)
    password: str | None = key(Secret(), "the password of an encrypted key", None)
    ca: str | None = key(FilePath(), "PEM file with the cluster's CA certificates", None)
    client_verification: Literal["none", "optional", "required"] = key(
        Choice(("none", "optional", "required")), "whether clients must present a certificate", UNSTATED_NONE
    )
    minimum_version: Literal["1.2", "1.3"] = key(Choice(("1.2", "1.3")), "the minimum TLS version", "1.2")
    secrets: tuple[str, ...] = key(
        Listing(Secret("text of at least 16 bytes", ClusterSecret)),
        "shared cluster secrets: the first is used, all are accepted",
        (),
    )
    trusted: tuple[str, ...] = key(
        Listing(Text("a network such as '10.1.0.0/16'", lambda text: ClusterSecurity(trusted=[text]))),
        "networks whose hosts are trusted without authentication",
        (),
    )
    trust_loopback: bool | None = key(
        Flag(),
        "callers on the node's machine, or behind a proxy there, are operators; "
        "default: false if the node authenticates by a secret or a certificate",
        None,
    )

    def cluster_security(self) -> ClusterSecurity | None:
        """Return these settings as a :class:`ClusterSecurity`, or None if no security is configured.

        Raises :class:`ConfigurationError` if they are invalid.
        """
        if self in (SecuritySettings(), SecuritySettings(trust_loopback=True)):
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
        elif self.client_verification != "none":
            raise ConfigurationError(
                f"security.client_verification is {self.client_verification!r}, but without security.certificate the "
                "node would serve plaintext. "
                "Set that key or $ORBIT_NET_SECURITY_CERTIFICATE. To use one file with and without TLS, "
                "leave client_verification out of it, and set $ORBIT_NET_SECURITY_CLIENT_VERIFICATION where TLS is used"
            )
        secret = ClusterSecret(*self.secrets) if self.secrets else None
        return ClusterSecurity(tls=tls, secret=secret, trusted=self.trusted, trust_loopback=self.trust_loopback)


@dataclass(frozen=True, slots=True)
class WebSection(_Section):
    """The ``[web]`` section of a node's configuration: Connect, gRPC-Web and JSON on the node's port."""

    enabled: bool = key(Flag(), "serve the application's services to browsers and curl too", default=False)
    cors_origins: tuple[str, ...] = key(Listing(Text()), "the origins whose pages may call the node, or `*`", ())
    cors_credentials: bool = key(Flag(), "let those pages send cookies and client certificates", default=False)
    health_path: str = key(UrlPath(), "the path of the `GET` health endpoint", "/healthz")
    internal_services: tuple[str, ...] = key(
        Listing(Text()), "the node's own services to serve over the web, such as `etcdserverpb.KV`", ()
    )
    openapi_path: str = key(UrlPath(), "the path at which to serve the OpenAPI document, such as `/openapi.json`", "")
    openapi_patch: Mapping[str, Any] | str | None = key(MergePatch(), "a JSON merge patch for that document", None)
    docs_path: str = key(UrlPath(), "the path at which to serve the API page, such as `/docs`", "")
    json_defaults: bool = key(Flag(), "write fields that have their default value", default=False)
    json_proto_names: bool = key(Flag(), "write `display_name` instead of `displayName`", default=False)
    json_strict: bool = key(Flag(), "reject unknown fields, enum names and query parameters", default=False)
    trusted_proxies: tuple[str, ...] = key(Listing(Text()), "the IP addresses or networks of reverse proxies", ())
    access_log: bool = key(Flag(), "log each web request", default=False)
    event_keepalive: float = key(Span(), "time between the keep-alives of an idle event stream", 15.0)
    allowed_hosts: tuple[str, ...] = key(Listing(Text()), "the host names that web requests may use; default: any", ())

    def web_settings(self) -> WebSettings | None:
        """Return the server's web settings, or None unless they are enabled."""
        given = {one.name: getattr(self, one.name) for one in fields(self) if one.name != "enabled"}
        if self.openapi_patch is not None:
            given["openapi_patch"] = MergePatch().load(self.openapi_patch)
        settings = WebSettings(**given)
        return settings if self.enabled else None


@set_module("orbit_net.node")
@dataclass(frozen=True, slots=True)
class TelemetrySettings(_Section):
    """The ``[telemetry]`` section of a node's configuration: metrics, traces, logging, reflection and channelz."""

    metrics: str | None = key(
        HostPort(listening=True),
        "the address of the Prometheus `/metrics` endpoint; needs the extra `prometheus`",
        None,
    )
    log_level: Literal["debug", "info", "warning", "error"] = key(
        Choice(("debug", "info", "warning", "error")), "the log level of `orbit-net serve`", "info"
    )
    log_format: Literal["text", "json"] = key(Choice(("text", "json")), "the log format of `orbit-net serve`", "text")
    reflection: bool = key(Flag(), "serve gRPC server reflection", default=True)
    channelz: bool = key(Flag(), "serve gRPC channelz", default=True)
    traces: bool = key(Flag(), "record OpenTelemetry spans; needs the extra `otel` and an SDK", default=False)


@set_module("orbit_net.node")
@dataclass(frozen=True, slots=True)
class DrainLimits(_Section):
    """The ``[drain]`` section of a node's configuration: the timeout of each graceful shutdown step, in seconds."""

    notice: float = key(
        Span(zero=True),
        "how long the node keeps serving after it reports NOT_SERVING, for load balancers that poll",
        0.0,
    )
    leadership: float = key(Span(), "timeout for transferring Raft leadership", 5.0)
    actors: float = key(Span(), "timeout for actors to finish and move to other nodes", 30.0)
    calls: float = key(Span(), "timeout for open calls to finish", 30.0)
    handlers: float = key(
        Span(zero=True),
        "how long the node waits for your open calls before its actors move; a plain single node allows 5 s anyway",
        0.0,
    )
