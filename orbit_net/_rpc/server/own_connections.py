"""The connections through which a process reaches its own server during a drain.

A drain closes the listeners first. But the calls that are still open may need another service of the same server, as a
handler's transaction needs the participants of its node. Such a part connects through a socket pair instead. Only the
socket differs from a connection to the port, so TLS, authentication and the interceptors of both sides apply.

These connections serve the other calls. So they do not keep a drain waiting, and are drained after those calls.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from socket import socketpair
from typing import TYPE_CHECKING, Final, TypeAlias

import anyio

from orbit_net._base.aio.tasks import start_shared
from orbit_net._rpc.transport.sockets.address import TcpAddress, parse_address, parse_target
from orbit_net._rpc.transport.sockets.socket import lookup, prepare_socket
from orbit_net._rpc.transport.sockets.socket_stream import SocketStream
from orbit_net.errors import ConfigurationError, ConnectError

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Iterable
    from typing import Any

    from anyio.abc import ByteStream

    from orbit_net._base.aio.tasks import TaskOwner
    from orbit_net._rpc.server.drain import DrainNotifier
    from orbit_net._rpc.transport.connection import Connection
    from orbit_net._rpc.transport.security.credentials import Credentials
    from orbit_net._rpc.transport.sockets.address import Address

    OnStart: TypeAlias = Callable[[Connection], None]
    Serve: TypeAlias = Callable[[Credentials | None, ByteStream, OnStart], Coroutine[Any, Any, None]]

_LOOKUP_TIMEOUT: Final = 1.0
"""Seconds for finding the IP address of the server's own name, whose record may already have been removed."""
_LOOPBACK: Final = "127.0.0.1"


class OwnConnections:
    """The socket pairs of one server, which runs ``serve`` for each in ``tasks``.

    Attributes:
        notifier: Runs callbacks at the start of the drain, while the listeners are still open.
        has_clients: Returns whether the server has any other connection.
        has_ended: Whether the drain has no more calls to wait for, or the server is closed.
    """

    def __init__(
        self,
        tasks: TaskOwner,
        serve: Serve,
        tls: Credentials | None,
        notifier: DrainNotifier,
        has_clients: Callable[[], bool],
    ) -> None:
        self.notifier = notifier
        self.has_clients = has_clients
        self.has_ended = False
        self.connections: set[Connection] = set()
        self._tasks = tasks
        self._serve = serve
        self._default_tls = tls
        self._listeners: dict[int | str, Credentials | None] = {}
        """The TLS credentials by port or path."""

    def add_listener(self, targets: Iterable[str], tls: Credentials | None) -> None:
        """Record the addresses of a listener."""
        for target in targets:
            self._listeners[_port_or_path(parse_address(target))] = tls

    def listens_at(self, target: str) -> bool:
        """Return whether the server has, or had, a listener with the port or path of ``target``."""
        address = _address_of(target)
        return address is not None and _port_or_path(address) in self._listeners

    @property
    def is_available(self) -> bool:
        """Whether the server drains, and may still have open calls."""
        return self.notifier.started and not self.has_ended

    async def connect(self, target: str) -> ByteStream:
        """Connect as if to ``target``. Raises :class:`ConnectError` unless :attr:`is_available`."""
        address = _address_of(target)
        host = await self._peer_host(address)
        if not (self.is_available and self._tasks.running):
            raise ConnectError("cannot connect: the server has finished its drain")
        try:
            pair = socketpair()
        except OSError as error:
            raise ConnectError(f"cannot connect to the draining server: {error}") from error
        for end in pair:
            prepare_socket(end, tcp_keepalive=None)  # on Windows, a pair uses TCP
        ours, theirs = map(SocketStream, pair)
        start_shared(self._tasks, self._run, self._tls_at(address), theirs, host)
        return ours

    def _tls_at(self, address: Address | None) -> Credentials | None:
        if address is not None and _port_or_path(address) in self._listeners:
            return self._listeners[_port_or_path(address)]
        if len(self._listeners) == 1:  # the port is mapped, as by a container
            return next(iter(self._listeners.values()))
        return self._default_tls

    async def _peer_host(self, address: Address | None) -> str | None:
        """Return the IP address from which a connection to the port would come. Interceptors may check it."""
        if not (isinstance(address, TcpAddress) and self._listeners):
            return None
        if address.literal:
            return address.host
        with anyio.move_on_after(_LOOKUP_TIMEOUT), suppress(ConnectError, IndexError):
            return (await lookup(address))[0].host
        return _LOOPBACK

    async def _run(self, tls: Credentials | None, transport: ByteStream, host: str | None) -> None:
        started: list[Connection] = []

        def on_start(connection: Connection) -> None:
            if host is not None:
                connection.peer = replace(connection.peer, address=(host, 0), pid=None, uid=None, gid=None)
            started.append(connection)
            self.connections.add(connection)

        try:
            await self._serve(tls, transport, on_start)
        finally:
            self.connections.difference_update(started)

    def __repr__(self) -> str:
        return f"<OwnConnections {'available' if self.is_available else 'unavailable'}, {len(self.connections)} open>"


def _address_of(target: str) -> Address | None:
    """Return the address of a target, or None if it has several or needs a resolver."""
    try:
        return parse_target(target)
    except ConfigurationError:
        return None


def _port_or_path(address: Address) -> int | str:
    return address.port if isinstance(address, TcpAddress) else address.path
