"""From an address to a connection whose server has said what it can; several addresses are raced."""

from __future__ import annotations

import logging
from functools import partial
from typing import TYPE_CHECKING, Final, TypeAlias

import anyio

from orbit_net._base.aio.tasks import Signal
from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._base.log.rate_limit import LogRateLimiter
from orbit_net._base.observe.topics import observed
from orbit_net._base.validation import shown
from orbit_net._rpc.transport.connection import Connection
from orbit_net._rpc.transport.connector import connect
from orbit_net._rpc.transport.happy_eyeballs import race
from orbit_net._rpc.transport.tunnel import tunnel_for
from orbit_net.errors import ConnectError, NetworkError, OrbitError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Coroutine, Hashable, Sequence
    from typing import Any

    from anyio.abc import ByteStream

    from orbit_net._base.aio.tasks import Tasks
    from orbit_net._rpc.client.resolver.resolution import ResolvedEndpoint
    from orbit_net._rpc.client.settings import ChannelSettings
    from orbit_net._rpc.transport.address import Address
    from orbit_net._rpc.transport.credentials import Credentials

_log: Final = logging.getLogger("orbit_net.client")


class Connectors:
    """Makes the connectors of one channel.

    ``dial`` replaces the socket, ``connector`` does too and takes no notice of the address; ``proxy`` is that of the
    channel.
    """

    __slots__ = ("_connector", "_dial", "_proxy", "_settings", "_shared", "_tls")

    def __init__(
        self,
        settings: ChannelSettings,
        tls: Credentials | None,
        *,
        connector: Connector | None,
        dial: Callable[[Address], Awaitable[ByteStream]] | None,
        proxy: str | None,
    ) -> None:
        self._settings = settings
        self._tls = tls
        self._connector = connector
        self._dial = dial
        self._proxy = proxy
        # Where a connector leads to is known to its channel alone, so no other channel may share what it has opened.
        opener = dial if connector is None else object()
        self._shared = (opener, proxy, settings.wire(), settings.upkeep(), settings.connect_timeout, settings.backoff)

    def connector(self, address: Address, server_name: str | None = None, name: str | None = None) -> Connector:
        """Return what opens a stream to ``address``, whose certificate must be for ``server_name`` or the host.

        ``name`` is what the texts of errors call the server.
        """
        # TLS is laid over whatever opens the bytes, a tunnel too: the proxy sees only that something is encrypted.
        plain = self._plain(address)
        if self._tls is None:
            return plain
        return partial(self._tls.connect, plain, server_name or address.server_name, name or str(address))

    def _plain(self, address: Address) -> Connector:
        if self._connector is not None:
            return self._connector
        if self._dial is not None:
            return partial(self._dial, address)
        limit, probes = self._settings.connect_timeout, self._settings.keepalive.tcp_time
        tunnel = tunnel_for(str(address), self._proxy, timeout=limit, tcp_keepalive=probes)
        return tunnel or partial(connect, address, tcp_keepalive=probes)

    def routes(self, endpoint: ResolvedEndpoint) -> list[Route]:
        """Return a route to each address of an endpoint."""
        return [(str(one), self.connector(one, endpoint.server_name)) for one in endpoint.addresses]

    def key(self, endpoint: ResolvedEndpoint) -> Hashable:
        """Return what two endpoints have in common whose connections are as good as each other."""
        return endpoint.addresses, None if self._tls is None else (self._tls, endpoint.server_name), self._shared


Connector: TypeAlias = "Callable[[], Awaitable[ByteStream]]"
"""Opens the byte stream of a connection."""

Route: TypeAlias = "tuple[str, Connector]"
"""One address: its name, and how to connect to it."""


class ClosedBeforeUse(ConnectError):
    """The connection ended in good order before it was used: by the server, or by its own idle timeout."""


class Dialer:
    """Makes connections to one endpoint, which texts call ``name``."""

    __slots__ = ("_away", "_delay", "_name", "_settings")

    def __init__(self, name: str, settings: ChannelSettings, attempt_delay: float) -> None:
        self._name = name
        self._settings = settings
        self._delay = attempt_delay
        self._away: LogRateLimiter | None = None  # most never need it, and a channel may have ten thousand of these

    def note_failure(self, error: OrbitError, delay: float) -> None:
        """Tell the log that an attempt has failed, and when the next one is due."""
        if self._away is None:
            self._away = LogRateLimiter.for_connections()
        level, extra = self._away.level(anyio.current_time()), {"peer": self._name, "delay": delay}
        _log.log(level, "%s; next attempt in %.1f s", error, delay, extra=extra)
        audience = observed.connections
        if audience is not None:
            from orbit_net._base.observe.connections import ConnectionRefused  # noqa: PLC0415 - few observe

            audience.tell(ConnectionRefused("client", self._name, None, str(error)))

    async def dial(
        self,
        routes: Sequence[Route],
        slower: int,
        tasks: Tasks,
        run: Callable[[Connection], Coroutine[Any, Any, None]],
    ) -> tuple[str, Connection]:
        """Return the first connection whose SETTINGS have arrived, and the route that it took.

        Connections run in ``tasks`` by ``run``, and ping ``slower`` times as seldom. Raises :class:`NetworkError` when
        all routes have failed, each within ``connect_timeout`` seconds. Cancellation, and a race that is over, close
        what was opened.
        """
        extra = {"peer": self._name}
        _log.debug("connecting to %s", self._name, extra=extra)
        # Nothing to choose from: no task group, and no second task for the only attempt.
        if len(routes) == 1:
            [(route, connector)] = routes
            connection = await self._open(connector, slower, tasks, run)
        else:
            route, connection = await self._dial_several(routes, slower, tasks, run)
        self._away = None
        _log.info("connected to %s", self._name, extra=extra)
        audience = observed.connections
        if audience is not None:
            from orbit_net._rpc.transport.connection_stats import ConnectionReport  # noqa: PLC0415 - few observe

            tasks.start_soon(ConnectionReport(audience, "client", self._name, connection).follow)
        return route, connection

    async def _dial_several(
        self,
        routes: Sequence[Route],
        slower: int,
        tasks: Tasks,
        run: Callable[[Connection], Coroutine[Any, Any, None]],
    ) -> tuple[str, Connection]:
        async def attempt(route: str, connector: Connector) -> tuple[str, Connection]:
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
        # A server that is going away says more than another address that does not answer.
        raise next((error for error in errors if isinstance(error, ClosedBeforeUse)), errors[-1])

    async def _open(
        self,
        connector: Connector,
        slower: int,
        tasks: Tasks,
        run: Callable[[Connection], Coroutine[Any, Any, None]],
    ) -> Connection:
        """Make one connection that calls may use; raises :class:`NetworkError`."""
        limit = self._settings.connect_timeout
        try:
            with anyio.fail_after(limit):
                return await self._establish(connector, slower, tasks, run)
        except NetworkError:
            raise
        except TimeoutError:
            raise ConnectError(f"no HTTP/2 connection to {self._name} within {limit:g} s") from None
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
        run: Callable[[Connection], Coroutine[Any, Any, None]],
    ) -> Connection:
        """Connect, wait for the server's SETTINGS, and authenticate."""
        changed, settings = Signal(), self._settings
        connection = Connection(
            await connector(),
            client=True,
            settings=settings.wire(),
            upkeep=settings.upkeep(slower=slower),
            on_change=changed.set,
        )
        tasks.start_soon(run, connection)
        try:
            # That somebody has accepted says little: a load balancer does before it knows of a server, and a full
            # listener's kernel does for it. SETTINGS come from the server itself (RFC 9113 §3.4).
            while not connection.ready:
                if not connection.usable:
                    raise self._refusal(connection)
                await changed.wait()
            if settings.authenticate is not None:
                await settings.authenticate(connection)
        except BaseException:
            # It runs in a task of the channel's, which does not end with this attempt.
            connection.close("the attempt was given up")
            raise
        return connection

    def _refusal(self, connection: Connection) -> ConnectError:
        if connection.error is None:
            going = connection.wire.goaway_received is not None
            reason = "the server is going away" if going else "the connection was closed"
            return ClosedBeforeUse(f"no gRPC connection to {self._name}: {reason}")
        return ConnectError(f"no gRPC connection to {self._name}: {connection.error}")
