"""Connection establishment: dial one or more addresses, racing them, and wait for the server's SETTINGS."""

from __future__ import annotations

import logging
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Final, TypeAlias

import anyio

from orbit_net._base.aio.tasks import Signal
from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._base.log.rate_limit import OUTAGE, LogRateLimiter
from orbit_net._base.observe.topics import observed
from orbit_net._base.validation import shown
from orbit_net._rpc.client.connection import DialedConnection
from orbit_net._rpc.client.resolver.known_hosts import KnownHosts
from orbit_net._rpc.client.resolver.registry import DnsResolver
from orbit_net._rpc.transport.sockets.connect_errors import connect_error_for
from orbit_net._rpc.transport.sockets.connector import connect_with
from orbit_net._rpc.transport.sockets.happy_eyeballs import interleave, race
from orbit_net._rpc.transport.sockets.loss import CONNECTION_LIMIT
from orbit_net._rpc.transport.sockets.socket import has_own_lookup, lookup_keeping
from orbit_net._rpc.transport.sockets.tunnel import tunnel_for
from orbit_net.errors import ConnectError, ConnectionLost, NetworkError, OrbitError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Coroutine, Hashable, Sequence
    from typing import Any

    from anyio.abc import ByteStream

    from orbit_net._base.aio.tasks import Tasks
    from orbit_net._rpc.client.resolver.resolution import ResolvedEndpoint, Resolver
    from orbit_net._rpc.client.settings import ChannelSettings
    from orbit_net._rpc.client.stream import ClientConnection, Connector
    from orbit_net._rpc.client.web.endpoint import WebEndpoint
    from orbit_net._rpc.transport.security.credentials import Credentials
    from orbit_net._rpc.transport.sockets.address import Address, TcpAddress

_log: Final = logging.getLogger("orbit_net.client")


class Connectors:
    """Builds the connectors of one channel from its ``connector``, ``dial``, ``proxy`` and TLS arguments."""

    __slots__ = ("_connector", "_dial", "_hosts", "_proxy", "_settings", "_shared", "_tls", "_web")

    def __init__(
        self,
        settings: ChannelSettings,
        tls: Credentials | None,
        *,
        connector: Connector | None,
        dial: Callable[[Address], Awaitable[ByteStream]] | None,
        proxy: str | None,
        web: WebEndpoint | None = None,
        hosts: KnownHosts | None = None,
    ) -> None:
        self._settings = settings
        self._tls = tls
        self._connector = connector
        self._dial = dial
        self._proxy = proxy
        self._web = web
        self._hosts = KnownHosts() if hosts is None else hosts
        # A custom connector's destination is unknown, so its connections are never shared with other channels.
        opener = dial if connector is None else object()
        hook = _hashable(settings.authenticate)  # a connection has the identity that its hook has proved
        timing = settings.upkeep(), settings.connect_timeout, settings.backoff
        self._shared = (opener, proxy, hook, settings.wire(), *timing)

    def connector(self, address: Address, server_name: str | None = None, name: str | None = None) -> Connector:
        """Return a connector for ``address``.

        The certificate must match ``server_name``, by default the host. ``name`` identifies the server in errors.
        """
        # TLS wraps any byte stream, including a proxy tunnel, so the proxy sees only ciphertext.
        connector, web = self._plain(address), self._web
        if self._tls is not None:
            connector = partial(self._tls.connect, connector, server_name or address.server_name, name or str(address))
            if web is not None:
                connector = partial(connector, alpn=web.alpn)
        return connector if web is None else _WebConnector(connector, web)

    def _plain(self, address: Address) -> Connector:
        if self._connector is not None:
            return self._connector
        if self._dial is not None:
            return partial(self._dial, address)
        limit, probes = self._settings.connect_timeout, self._settings.keepalive.tcp_time
        tunnel = tunnel_for(str(address), self._proxy, timeout=limit, tcp_keepalive=probes)
        return tunnel or partial(connect_with, self._lookup, address, probes)

    async def _lookup(self, address: TcpAddress) -> list[TcpAddress]:
        ask = partial(lookup_keeping, address, partial(self._hosts.keep, address))
        return await self._hosts.resolve(address, ask, self._settings.connect_timeout, is_kept=has_own_lookup(address))

    async def resolve_routes(self, resolver: Resolver, target: str) -> list[Route]:
        """Resolve ``target``, and return a route to each of its addresses."""
        if type(resolver) is DnsResolver:
            found, name = interleave(await self._lookup(resolver.address)), resolver.address.server_name
            return [(str(address), self.connector(address, name, target)) for address in found]
        resolution = await self._hosts.resolve(target, resolver.resolve, self._settings.connect_timeout)
        return [
            (str(address), self.connector(address, endpoint.server_name, target))
            for endpoint in resolution.endpoints
            for address in endpoint.addresses
        ]

    def routes(self, endpoint: ResolvedEndpoint) -> list[Route]:
        """Return a route to each address of an endpoint."""
        return [(str(one), self.connector(one, endpoint.server_name)) for one in endpoint.addresses]

    def key(self, endpoint: ResolvedEndpoint) -> Hashable:
        """Return a key that is equal for endpoints whose connections are interchangeable."""
        tls = None if self._tls is None else (self._tls, endpoint.server_name)
        return endpoint.addresses, tls, self._shared, None if self._web is None else self._web.protocol


def _hashable(value: object) -> Hashable:
    """Return a program's object, or its ID if it cannot be hashed."""
    try:
        hash(value)
    except TypeError:
        return id(value)
    return value


@dataclass(frozen=True, slots=True)
class _WebConnector:
    """A connector whose byte streams carry a web protocol."""

    connector: Connector
    web: WebEndpoint

    def __call__(self) -> Awaitable[ByteStream]:
        return self.connector()


Route: TypeAlias = "tuple[str, Connector]"
"""The name of an address, and its connector."""


class ClosedBeforeUse(ConnectError):
    """The connection was closed gracefully before its first use, by the server or the idle timeout."""


class Dialer:
    """Opens connections to one endpoint. ``name`` identifies it in logs and errors."""

    __slots__ = ("_delay", "_failure_log", "_name", "_ping_log", "_settings")

    def __init__(self, name: str, settings: ChannelSettings, attempt_delay: float) -> None:
        self._name = name
        self._settings = settings
        self._delay = attempt_delay
        self._failure_log: LogRateLimiter | None = None  # created on first failure, to save memory with many backends
        self._ping_log: LogRateLimiter | None = None

    def note_failure(self, error: OrbitError, delay: float) -> None:
        """Report a failed connection attempt, and the delay until the next, to the log and observers."""
        if self._failure_log is None:
            self._failure_log = LogRateLimiter.for_connections()
        level, extra = self._failure_log.level(anyio.current_time()), {"peer": self._name, "delay": delay}
        _log.log(level, "connection attempt failed: %s; next attempt in %.1f s", error, delay, extra=extra)
        audience = observed.connections
        if audience is not None:
            from orbit_net._base.observe.connections import ConnectionRefused  # noqa: PLC0415 - lazy import

            audience.tell(ConnectionRefused("client", self._name, None, str(error)))

    def note_too_many_pings(self) -> None:
        """Log that the server has ended a connection because of its keepalive pings (gRFC A8)."""
        if self._ping_log is None:
            self._ping_log = LogRateLimiter(OUTAGE)
        _log.log(
            self._ping_log.level(anyio.current_time()),
            "%s closed the connection because of its keepalive pings (too_many_pings), so later connections ping half "
            "as often; raise KeepaliveSettings.time or TransportConfig.keep_alive_interval, or allow the pings on the "
            "server (ServerKeepaliveSettings.min_ping_interval and permit_without_calls)",
            self._name,
            extra={"peer": self._name},
        )

    async def dial(
        self,
        routes: Sequence[Route],
        slower: int,
        tasks: Tasks,
        run: Callable[[ClientConnection], Coroutine[Any, Any, None]],
    ) -> tuple[str, ClientConnection]:
        """Return the route and connection of the first attempt that receives the server's SETTINGS.

        Connections that lose the race, or whose dial is cancelled, are closed.

        Args:
            routes: The addresses to race.
            slower: Multiplier for the keepalive interval.
            tasks: The task group in which connections run.
            run: Runs one connection.

        Raises:
            NetworkError: Every route failed or exceeded ``connect_timeout``.
        """
        extra = {"peer": self._name}
        _log.debug("connecting to %s", self._name, extra=extra)
        # A single route needs no task group.
        if len(routes) == 1:
            [(route, connector)] = routes
            connection = await self._open(connector, slower, tasks, run)
        else:
            route, connection = await self._dial_several(routes, slower, tasks, run)
        self._failure_log = None
        _log.info("connected to %s", self._name, extra=extra)
        audience = observed.connections
        if audience is not None:
            from orbit_net._rpc.transport.connection_stats import ConnectionReport  # noqa: PLC0415 - lazy import

            tasks.start_soon(ConnectionReport(audience, "client", self._name, connection).follow)
        return route, connection

    async def _dial_several(
        self,
        routes: Sequence[Route],
        slower: int,
        tasks: Tasks,
        run: Callable[[ClientConnection], Coroutine[Any, Any, None]],
    ) -> tuple[str, ClientConnection]:
        async def attempt(route: str, connector: Connector) -> tuple[str, ClientConnection]:
            return route, await self._open(connector, slower, tasks, run)

        won, errors = await race(
            [partial(attempt, *route) for route in routes],
            self._delay,
            NetworkError,
            lambda late: late[1].close("another address was faster"),
        )
        if won:
            return won[0]
        if not errors:
            raise ConnectError(f"no connection to {self._name}: it has no address")
        # A GOAWAY is more informative than another address's failure.
        raise next((error for error in errors if isinstance(error, ClosedBeforeUse)), errors[-1])

    async def _open(
        self,
        connector: Connector,
        slower: int,
        tasks: Tasks,
        run: Callable[[ClientConnection], Coroutine[Any, Any, None]],
    ) -> ClientConnection:
        """Open one ready connection, or raise :class:`NetworkError`."""
        limit = self._settings.connect_timeout
        try:
            with anyio.fail_after(limit):
                return await self._establish(connector, slower, tasks, run)
        except NetworkError:
            raise
        except TimeoutError:
            version = "HTTP" if isinstance(connector, _WebConnector) else "HTTP/2"
            text = f"no {version} connection to {self._name} within {limit:g} s"
            raise connect_error_for(text, TimeoutError(text)) from None
        except OrbitError as error:
            raise ConnectError(f"cannot connect to {self._name}: {error}") from error
        except BaseException as error:
            reraise_fatal(error)  # a user's connector may raise anything
            raise ConnectError(f"cannot connect to {self._name}: {shown(error)}") from error

    async def _establish(
        self,
        connector: Connector,
        slower: int,
        tasks: Tasks,
        run: Callable[[ClientConnection], Coroutine[Any, Any, None]],
    ) -> ClientConnection:
        """Connect, wait for the server's SETTINGS, and authenticate."""
        changed, settings = Signal(), self._settings
        http2 = partial(DialedConnection, settings=settings, slower=slower)
        connection: ClientConnection
        if isinstance(connector, _WebConnector):
            connection = await connector.web.open(connector, http2)
        else:
            connection = http2(await connector())
        connection.on_change = changed.set
        tasks.start_soon(run, connection)
        try:
            # An accepted TCP connection proves little: a load balancer or the kernel's backlog may have accepted it.
            # SETTINGS come from the server itself (RFC 9113 §3.4).
            while not connection.ready:
                if not connection.usable:
                    raise self._refusal(connection)
                await changed.wait()
            if settings.authenticate is not None:
                assert isinstance(connection, DialedConnection)  # a web channel rejects this setting
                await settings.authenticate(connection)
        except BaseException:
            # The connection runs in the channel's task group, which outlives this attempt.
            connection.close("the connection attempt was abandoned")
            raise
        return connection

    def _refusal(self, connection: ClientConnection) -> ConnectError:
        if connection.error is None:
            reason = "the server is going away" if connection.going_away else "the connection was closed"
            error: ConnectError = ClosedBeforeUse(f"no gRPC connection to {self._name}: {reason}")
        else:
            reason = str(connection.error)
            # Go's TLS servers, such as etcd, close a plaintext connection without an alert.
            if isinstance(connection.error, ConnectionLost):
                reason += f"; {CONNECTION_LIMIT}"
                if connection.peer.certificate is None:
                    reason += ", or, if this channel is plaintext, check whether the server requires TLS"
            error = ConnectError(f"no gRPC connection to {self._name}: {reason}")
        error._was_accepted = True  # noqa: SLF001 - not public
        return error
