"""The part of a server that the blocking and the async API share: handlers, ports and native services."""

from __future__ import annotations

import math
import socket
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final

import anyio

from orbit_net._rpc.http2 import ConnectionAgeSettings, FloodLimits, PeerTimeoutSettings, ServerKeepaliveSettings
from orbit_net._rpc.http2.settings import STREAM_WINDOW
from orbit_net._rpc.server.admission import ConnectionLimits
from orbit_net._rpc.server.server import Server
from orbit_net._rpc.server.settings import ServerSettings
from orbit_net._rpc.transport.sockets.address import TcpAddress, parse_target
from orbit_net._rpc.transport.sockets.bound_address import BoundAddress
from orbit_net._rpc.transport.sockets.redaction import without_credentials
from orbit_net.errors import ConfigurationError
from orbit_net.grpcio._common import CLOSE_WAIT, ENCODING_OF, INT_MAX, decode, options_of, warn_about_new_relic
from orbit_net.grpcio._server_credentials import load
from orbit_net.grpcio._types import Compression

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping, Sequence

    from orbit_net.grpcio._interfaces import GenericRpcHandler, RpcMethodHandler
    from orbit_net.grpcio._servicers import BaseServicers
    from orbit_net.grpcio._types import ServerCredentials


_CLEANUP_GRACE: Final = 2.0
"""Seconds that cancelled handlers get for their cleanup when a server stops."""
_MAX_STREAMS: Final = 10_000
"""grpcio has no default limit on the calls of a connection. This one is far above honest use."""
_FLOOD: Final = FloodLimits(resets=_MAX_STREAMS, resets_per_second=1_000.0)
"""Allows a client to cancel all of these calls."""

_REFUSED: Final = frozenset(
    {
        "grpc.auth_context",
        "grpc.authorization_policy_provider",
        "grpc.internal.security_connector",
        "grpc.internal.server_credentials",
        "grpc.server_credentials",
    }
)
"""Options that restrict access. Ignoring one would admit clients that grpcio rejects."""


def _number(options: dict[str, Any], name: str, default: int) -> int:
    """Return an integer option. As in grpcio, a text in its place is ignored."""
    value = options.get(f"grpc.{name}")
    return default if value is None or isinstance(value, str) else int(value)


def _seconds(options: dict[str, Any], name: str, default: int = INT_MAX) -> float:
    milliseconds = _number(options, name, default)
    return math.inf if milliseconds >= INT_MAX else max(milliseconds, 1) / 1_000


def _optional_seconds(options: dict[str, Any], name: str, default: int = INT_MAX) -> float | None:
    seconds = _seconds(options, name, default)
    return None if seconds == math.inf else seconds


def reuses_port(options: dict[str, Any]) -> bool:
    """Return whether TCP ports are bound with SO_REUSEPORT, which is grpcio's default."""
    return bool(_number(options, "so_reuseport", 1)) and hasattr(socket, "SO_REUSEPORT")


def settings_of(options: dict[str, Any], compression: Compression | None) -> ServerSettings:
    """Return the settings for a server's options. Raises :class:`ValueError` for one that cannot be ignored safely."""
    for name in _REFUSED & options.keys():
        raise ValueError(f"the server option {name!r} affects security, and orbit_net.grpcio cannot honour it")
    receive = _number(options, "max_receive_message_length", 4 * 2**20)
    send = _number(options, "max_send_message_length", -1)
    # grpcio rejects some requests above the soft limit, and all above the hard one.
    soft_limit = _number(options, "max_metadata_size", 0)
    headers = _number(options, "absolute_max_metadata_size", max(16_384, soft_limit * 5 // 4))
    enabled = _number(options, "compression_enabled_algorithms_bitset", 0b111)
    accepted = [ENCODING_OF[each] for each in (Compression.Gzip, Compression.Deflate) if enabled >> each & 1]
    encoding = ENCODING_OF.get(_number(options, "default_compression_algorithm", compression or 0))
    streams = _number(options, "max_concurrent_streams", _MAX_STREAMS)
    # Without strikes, grpcio allows any number of early pings.
    strikes = _number(options, "http2.max_ping_strikes", 2)
    window, probes = _number(options, "http2.lookahead_bytes", STREAM_WINDOW), _number(options, "http2.bdp_probe", -1)
    return ServerSettings(
        max_receive_message=INT_MAX if receive < 0 else min(receive, INT_MAX),
        max_send_message=None if send < 0 else send,
        max_concurrent_streams=min(streams, INT_MAX) if streams > 0 else _MAX_STREAMS,
        max_header_list=min(max(headers, 1_024), INT_MAX),
        stream_window=min(max(window, 64), INT_MAX),
        compression=encoding if encoding in accepted else None,
        accept_compression=tuple(accepted),
        flood=_FLOOD,
        connections=ConnectionLimits(
            total=max(_number(options, "max_allowed_incoming_connections", INT_MAX), 1), per_peer=INT_MAX
        ),
        keepalive=ServerKeepaliveSettings(
            time=_optional_seconds(options, "keepalive_time_ms", 7_200_000),
            timeout=_seconds(options, "keepalive_timeout_ms", 20_000),
            min_ping_interval=_seconds(options, "http2.min_ping_interval_without_data_ms", 300_000) if strikes else 0,
            permit_without_calls=bool(_number(options, "keepalive_permit_without_calls", 0)) or not strikes,
        ),
        life=ConnectionAgeSettings(
            max_idle=_optional_seconds(options, "max_connection_idle_ms"),
            max_age=_optional_seconds(options, "max_connection_age_ms"),
            age_grace=_optional_seconds(options, "max_connection_age_grace_ms"),
        ),
        patience=PeerTimeoutSettings(
            handshake=_seconds(options, "server_handshake_timeout_ms", 120_000), stall=math.inf
        ),
        adaptive_window=None if probes < 0 else bool(probes),
    )


class _Native(Server):
    """The native server behind the adapter's."""

    on_slow_cleanup: Callable[[], None] | None = None
    """Called when only the cleanup of cancelled handlers delays the end of the shutdown."""

    def __init__(self, **options: Any) -> None:
        super().__init__([], **options)
        self._custom_codec = True  # a servicer may use any content subtype

    async def _finish(self) -> None:
        with anyio.move_on_after(CLOSE_WAIT):
            await super()._finish()
        # Async handlers are cancelled once and may still await. Closing the tasks would cancel every await.
        if not await self._handlers_end(CLOSE_WAIT):
            if self.on_slow_cleanup is not None:
                self.on_slow_cleanup()
            await self._handlers_end(_CLEANUP_GRACE)

    async def _handlers_end(self, seconds: float) -> bool:
        with anyio.move_on_after(seconds) as scope:
            while self._handler_pool is not None and self._handler_pool.busy:  # noqa: ASYNC110 - only at shutdown
                await anyio.sleep(0.005)
        return not scope.cancelled_caught


class BaseServer:
    """A native server whose router is a set of servicers. Ports are bound at once, and served from the start on."""

    _ports: Sequence[tuple[BoundAddress, Any]] = ()

    def __init__(
        self,
        servicers: BaseServicers,
        handlers: Iterable[GenericRpcHandler] | None,
        options: Iterable[tuple[str, Any]] | None,
        compression: Compression | None,
    ) -> None:
        warn_about_new_relic()
        named = options_of(options)
        self._reuse_port = reuses_port(named)
        self._servicers = servicers
        servicers._is_grpcio = True
        settings = settings_of(named, compression)
        self._native = _Native(settings=settings, executor=servicers._executor, router=servicers.route)
        self._listed: set[str] = set()
        self._state = SimpleNamespace(thread_pool=servicers._executor, generic_handlers=[])
        """The part of grpcio's private server state that programs read."""
        BaseServer.add_generic_rpc_handlers(self, handlers or ())  # as in grpcio, not the override of a subclass

    def add_generic_rpc_handlers(self, generic_rpc_handlers: Iterable[GenericRpcHandler]) -> None:
        """Add objects that choose the handlers of calls."""
        handlers = tuple(generic_rpc_handlers)
        self._servicers.add_generic_rpc_handlers(handlers)
        self._state.generic_handlers += handlers
        self._list_methods()

    def add_registered_method_handlers(
        self, service_name: str, method_handlers: Mapping[str, RpcMethodHandler]
    ) -> None:
        """Add the handlers of a service by method name. They take precedence over generic handlers."""
        self._servicers.add_registered_method_handlers(service_name, method_handlers)
        self._list_methods()

    def _list_methods(self) -> None:
        """Register the new methods with the native server: telemetry names only registered ones."""
        new = {path: each for path, each in self._servicers.__mapping__().items() if path not in self._listed}
        self._listed.update(new)
        self._native.add_service(SimpleNamespace(__mapping__=new.copy))

    @property
    def servicers(self) -> Any:
        """The grpcio-style servicers as one native service, for ``Reflection([server.servicers])``. Not in grpcio."""
        return self._servicers

    def add_service(self, service: Any, *, bypass_interceptors: bool = False) -> None:
        """Serve a native orbit_net service beside the servicers. Not part of grpcio.

        grpcio-style interceptors and ``maximum_concurrent_rpcs`` do not apply to it. Since interceptors may
        authenticate, a server that has any raises :class:`ConfigurationError` unless ``bypass_interceptors`` is set.
        """
        if self._servicers._interceptors and not bypass_interceptors:
            raise ConfigurationError(
                f"the server's interceptors would not run for the native service {type(service).__name__}; pass "
                "bypass_interceptors=True to accept that, or add Servicers to an orbit_net.server.Server"
            )
        self._native.add_service(service)

    def add_insecure_port(self, address: str) -> int:
        """Bind a plaintext port, and return its number. Raises :class:`RuntimeError` if that fails."""
        return self._bind(decode(address), None)

    def add_secure_port(self, address: str, server_credentials: ServerCredentials) -> int:
        """Bind a port with credentials, and return its number. Raises :class:`RuntimeError` if that fails."""
        return self._bind(decode(address), server_credentials, secure=True)

    def _bind(self, address: str, credentials: object, *, secure: bool = False) -> int:
        try:
            tls = load(credentials) if secure else None
            where = parse_target(address)
            if isinstance(where, TcpAddress) and where.host == "0.0.0.0":  # in grpcio, both wildcards are dual-stack
                where = TcpAddress("::", where.port)
            bound = BoundAddress(str(where), reuse_port=self._reuse_port and isinstance(where, TcpAddress))
        except ConfigurationError as error:
            raise RuntimeError(f"Failed to bind to address {without_credentials(address)}: {error}") from error
        self._ports = [*self._ports, (bound, tls)]
        self._port_added()
        return 1 if bound.port is None else bound.port  # grpcio reports 1 for a Unix socket

    def _port_added(self) -> None:
        """Serve the new port if the server is running."""
        raise NotImplementedError

    async def _listen(self) -> None:
        """Accept connections on the ports that are not served yet."""
        for bound, tls in self._take_ports():
            with bound:
                await self._native.listen(bound, tls=tls)

    def _take_ports(self) -> Sequence[tuple[BoundAddress, Any]]:
        ports, self._ports = self._ports, ()
        return ports

    def _release_ports(self) -> None:
        for bound, _ in self._take_ports():
            bound.close()


async def shut_down(native: Server, grace: float | None) -> None:
    """Stop an open server: cancel the calls that are still open after ``grace`` seconds, or now without any."""
    try:
        if grace is not None and grace > 0:
            await native.drain(grace)
    finally:
        await native.aclose()
