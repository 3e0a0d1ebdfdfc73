"""Creation of a native channel from grpcio's target, credentials and channel options."""

from __future__ import annotations

import logging
import os
import sys
from contextlib import suppress
from dataclasses import replace
from functools import partial
from ipaddress import ip_address
from string import punctuation
from time import monotonic
from typing import TYPE_CHECKING, Any, Final, NoReturn
from urllib.parse import quote

import anyio

from orbit_net._base.validation import invalid_argument
from orbit_net._rpc.client.balancer.plan import CONNECTION_CAP
from orbit_net._rpc.client.config.method_table import USER_AGENT
from orbit_net._rpc.http2.keepalive import LimitedKeepalive
from orbit_net._rpc.transport.sockets.address import TcpAddress, parse_target
from orbit_net._rpc.transport.sockets.proxy import ENVIRONMENT
from orbit_net.client import (
    BackoffPolicy,
    Channel,
    ChannelSettings,
    Connectivity,
    RetrySettings,
    ServiceConfig,
)
from orbit_net.errors import ConfigurationError, ConnectError, RpcError
from orbit_net.grpcio._common import (
    CLOSE_WAIT,
    ENCODING_OF,
    INT_MAX,
    decode,
    options_of,
    unsupported,
    warn_about_new_relic,
)
from orbit_net.grpcio._types import LocalConnectionType
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from orbit_net._rpc.transport.connection import Connection
    from orbit_net._rpc.transport.security.credentials import Credentials
    from orbit_net.client import Balancing, TlsConfig, WebProtocol
    from orbit_net.grpcio._credentials import Security

_log = logging.getLogger("orbit_net.grpcio")

_PING_LIMITS: Final[dict[str, Any]] = {"max_without_data": 2, "throttled_interval": 60.0}
"""grpcio's defaults: after two pings, a connection without data is pinged once a minute."""


def _credentials(config: TlsConfig) -> TlsConfig | Credentials:
    if sys.platform == "emscripten":  # the browser does TLS
        return config
    from orbit_net._rpc.transport.security.credentials import CommonNameCredentials  # noqa: PLC0415 - not for plaintext

    return CommonNameCredentials.for_client(config)


class _Native(Channel):
    """The native channel behind the adapter's. Like grpcio, it retries a failed connection until the idle timeout."""

    _failing_since: float | None = None

    def _on_transport_state(self, transport: Any) -> None:
        state, since, limit = self.state, self._failing_since, self.settings.idle_timeout or float("inf")
        if state is Connectivity.TRANSIENT_FAILURE and since is None:
            self._failing_since = monotonic()
        elif state is Connectivity.IDLE and since is not None and monotonic() - since < limit:
            self.connect()
        elif state in (Connectivity.IDLE, Connectivity.READY):
            self._failing_since = None
        super()._on_transport_state(transport)

    async def _finish(self) -> None:
        with anyio.move_on_after(CLOSE_WAIT):
            await super()._finish()


def _size(value: int) -> int:
    return INT_MAX if value < 0 else min(value, INT_MAX)


def _hard_metadata_limit(soft_limit: int) -> int:
    """Return the size above which grpcio rejects all metadata. Above ``max_metadata_size``, it rejects only some."""
    return max(_size(soft_limit * 5 // 4), 16_384)


def _seconds(milliseconds: int) -> float:
    return max(milliseconds, 1) / 1000


def _period(milliseconds: int) -> float | None:
    return None if milliseconds >= INT_MAX else _seconds(milliseconds)


def _encodings(bits: int) -> tuple[str, ...]:
    return tuple(name for number, name in ENCODING_OF.items() if number and bits >> number & 1)


NUMERIC_OPTIONS: Final[dict[str, tuple[str, Callable[[int], Any]]]] = {
    "grpc.max_receive_message_length": ("max_receive_message", _size),
    "grpc.max_send_message_length": ("max_send_message", _size),
    "grpc.max_metadata_size": ("max_header_list", _hard_metadata_limit),
    "grpc.absolute_max_metadata_size": ("max_header_list", lambda size: max(_size(size), 1_024)),
    "grpc.keepalive_time_ms": ("keepalive.time", _period),
    "grpc.keepalive_timeout_ms": ("keepalive.timeout", _seconds),
    "grpc.keepalive_permit_without_calls": ("keepalive.permit_without_calls", bool),
    "grpc.http2.max_pings_without_data": ("keepalive.max_without_data", lambda count: max(count, 0)),
    "grpc.client_idle_timeout_ms": ("idle_timeout", _period),
    "grpc.initial_reconnect_backoff_ms": ("backoff.initial", _seconds),
    "grpc.max_reconnect_backoff_ms": ("backoff.maximum", _seconds),
    # Despite its name, the least time that a connection attempt gets.
    "grpc.min_reconnect_backoff_ms": ("connect_timeout", lambda least: max(_seconds(least), 20.0)),
    "grpc.enable_retries": ("retry.enabled", bool),
    "grpc.per_rpc_retry_buffer_size": ("retry.call_buffer", _size),
    "grpc.default_compression_algorithm": ("compression", lambda number: ENCODING_OF.get(number or None)),
    "grpc.compression_enabled_algorithms_bitset": ("accept_compression", _encodings),
    "grpc.http2.lookahead_bytes": ("stream_window", lambda size: max(_size(size), 64)),
    "grpc.http2.bdp_probe": ("adaptive_window", bool),
}
"""For each option with a number: the field of :class:`ChannelSettings` that it sets, and the conversion."""

REJECTED_OPTIONS: Final = (
    "grpc.address_http_proxy",
    "grpc.channel_credentials",
    "grpc.http_connect_headers",
    "grpc.http_connect_server",
    "grpc.internal.channel_credentials",
    "grpc.security_connector",
    "grpc.socket_factory",
    "grpc.socket_mutator",
)
"""Options that decide where traffic goes or how it is protected, and that have no counterpart here."""


class _Options:
    """Typed access to the options. As in grpcio, a value of the wrong type is ignored, with a warning."""

    def __init__(self, options: Iterable[tuple[Any, Any]] | None) -> None:
        self._given = options_of(options)
        for name in REJECTED_OPTIONS:
            if name in self._given:
                raise ConfigurationError(f"the channel option {name!r} affects security and is not supported")

    def number(self, name: str) -> int | None:
        value = self._given.get(name)
        if isinstance(value, str):
            _log.warning("ignoring the channel option %s: it must be an int", name)
            return None
        return None if value is None else int(value)

    def text(self, name: str) -> str | None:
        value = self._given.get(name)
        if not isinstance(value, str | None):
            _log.warning("ignoring the channel option %s: it must be a str", name)
            return None
        return value or None


def _settings(options: _Options, compression: int | None, product: str) -> ChannelSettings:
    parts: dict[str, dict[str, Any]] = {"": {"idle_timeout": 1_800.0}, "keepalive": {}, "backoff": {}, "retry": {}}
    for name, (setting, convert) in NUMERIC_OPTIONS.items():
        if (value := options.number(name)) is not None:
            part, _, field = setting.rpartition(".")
            parts[part][field] = convert(value)
    if compression is not None:
        parts[""]["compression"] = ENCODING_OF.get(compression or None)
    backoff = parts["backoff"]
    backoff["initial"] = min(backoff.get("initial", 1.0), backoff.get("maximum", 120.0))
    agents = options.text("grpc.primary_user_agent"), product, USER_AGENT, options.text("grpc.secondary_user_agent")
    return ChannelSettings(
        authority=options.text("grpc.default_authority"),
        user_agent=quote(" ".join(filter(None, agents)).strip(), safe=f" {punctuation}", errors="replace"),
        keepalive=LimitedKeepalive(**(_PING_LIMITS | parts["keepalive"])),
        backoff=BackoffPolicy(**backoff),
        retry=RetrySettings(**parts["retry"]),
        **parts[""],
    )


def _service_config(json: str) -> ServiceConfig:
    from orbit_net.grpcio._service_config import service_config_of  # noqa: PLC0415 - few channels have one

    return service_config_of(json)


def _balancing(policy: str | None, config: ServiceConfig | None) -> Balancing | None:
    """Return the policy of ``grpc.lb_policy_name``, unless the service config has one."""
    if policy is None or (config is not None and config.balancing is not None):
        return None
    with suppress(ConfigurationError):
        return ServiceConfig(load_balancing=(policy,)).balancing
    _log.warning("ignoring the unknown load balancing policy %r: using pick_first", policy)
    return None


async def _require_local(kind: LocalConnectionType, connection: Connection) -> None:
    address = connection.peer.address
    if isinstance(address, tuple):
        host = ip_address(address[0])
        allowed = kind is LocalConnectionType.LOCAL_TCP and (getattr(host, "ipv4_mapped", None) or host).is_loopback
    else:
        allowed = kind is LocalConnectionType.UDS
    if not allowed:
        raise ConnectError(f"local credentials of type {kind.name} do not allow a connection to {connection.peer}")


_PROTOCOLS: Final = ("grpc", "grpc-web", "connect", "grpc-web+h2", "connect+h2")


def _protocol(options: _Options, target: str, *, secure: bool) -> tuple[str | WebProtocol, str]:
    """Return the protocol and the target. In ``connect+h2/api``, ``+h2`` selects HTTP/2 and the path is the prefix."""
    chosen = options.text("orbit_net.protocol") or os.environ.get("ORBIT_NET_PROTOCOL") or "grpc"
    name, slash, prefix = chosen.strip().partition("/")
    if (name := name.lower()) not in _PROTOCOLS:
        raise invalid_argument("orbit_net.protocol or ORBIT_NET_PROTOCOL", chosen, f"one of {', '.join(_PROTOCOLS)}")
    if slash:
        address = parse_target(target)
        if not isinstance(address, TcpAddress):
            raise ConfigurationError(f"the protocol {chosen!r} has a path, which needs a host and a port as the target")
        target = f"{'https' if secure else 'http'}://{address.authority}/{prefix}"
    if not name.endswith("+h2"):
        return name, target
    from orbit_net._rpc.client.web.settings import WebProtocol  # noqa: PLC0415 - native channels do not load it

    return WebProtocol("connect" if name == "connect+h2" else "grpc-web", http_version="2"), target


def _failing_channel(status: Status, error: ConfigurationError) -> Channel:
    """Return a channel that never connects and fails each call: grpcio's constructors do not raise."""
    text = f"failed to create the channel: {error}"

    async def connect() -> NoReturn:
        raise ConnectError(text)

    async def reject(*_: object) -> NoReturn:
        raise RpcError(status, text)

    return Channel("invalid", connector=connect, interceptors=[reject], proxy=None)


def channel_factory(
    target: str, security: Security, options: Iterable[tuple[Any, Any]] | None, compression: int | None, product: str
) -> Callable[[], Channel]:
    """Return a function that creates the native channel. ``product`` is the adapter's part of the user agent."""
    warn_about_new_relic()
    target, given = decode(target), _Options(options)
    if target.lower().startswith(("xds:", "google-c2p:")):
        raise unsupported("xDS")
    try:
        protocol, target = _protocol(given, target, secure=security.tls is not None)
        settings = _settings(given, compression, product)
        json = given.text("grpc.service_config")
        config = None if json is None else _service_config(json)
    except ConfigurationError as error:
        return partial(_failing_channel, Status.INVALID_ARGUMENT, error)
    if config is not None and (requested := config.max_connections_per_subchannel) is not None:
        # The option only caps what the service config requests (gRFC A105).
        cap = given.number("grpc.max_connections_per_subchannel_cap")
        limit = min(requested, CONNECTION_CAP if cap is None else max(cap, 1))
        settings = replace(settings, max_connections_per_subchannel=limit)
        config = replace(config, max_connections_per_subchannel=limit)
    local = security.local is not None
    if security.local is not None:
        settings = replace(settings, authenticate=partial(_require_local, security.local))
    direct = local or given.number("grpc.enable_http_proxy") == 0
    server_name = given.text("grpc.ssl_target_name_override") or settings.authority
    make = partial(
        _Native,
        target,
        protocol=protocol,
        settings=settings,
        service_config=config,
        balancing=_balancing(given.text("grpc.lb_policy_name"), config),
        proxy=None if direct else given.text("grpc.http_proxy") or ENVIRONMENT,
        interceptors=[security.calls.native(local=local)] if security.calls.plugins else [],
    )

    def create() -> Channel:
        try:
            return make(tls=None if security.tls is None else _credentials(security.tls(server_name=server_name)))
        except ConfigurationError as error:
            return _failing_channel(Status.UNAVAILABLE, error)

    return create
