"""A server's listening addresses, and the pairing of ``[::]`` with an IPv4 address on the same port.

A program may listen on the two in either order. The pair logs no warning, and accepts IPv4 only on the address and with
the TLS configuration that the program gave for it, even on a machine where ``[::]`` alone falls back to IPv4.

``[::]`` alone logs a warning, because in grpcio it accepts both families. The adapters follow their originals: ``[::]``
accepts both families in the grpcio adapter, and only IPv6 in the grpclib adapter.
"""

from __future__ import annotations

import socket
from typing import TYPE_CHECKING, Final

import anyio
from anyio.abc import SocketAttribute

from orbit_net._rpc.transport.sockets.address import TcpAddress
from orbit_net._rpc.transport.sockets.binding import (
    NO_SUCH_FAMILY,
    ipv4_ports,
    is_ipv6_wildcard,
    warn_of_wildcard,
)
from orbit_net._rpc.transport.sockets.socket import listen, open_listeners
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from anyio.abc import Listener, SocketStream

    from orbit_net._base.aio.tasks import Tasks
    from orbit_net._rpc.server.acceptor import Acceptor
    from orbit_net._rpc.transport.sockets.address import Address

_PAIRING_TIMEOUT: Final = 1.0
"""Seconds by which the warning about ``[::]`` is deferred: enough for the program's next call of ``listen()``."""


class ServerAddresses:
    """Binds the addresses of one server, which adds those that it serves to ``targets``."""

    def __init__(self, acceptor: Acceptor, backlog: int) -> None:
        self.targets: list[str] = []
        self._acceptor = acceptor
        self._backlog = backlog
        self._fallbacks: dict[int, list[Listener[SocketStream]]] = {}
        """The listeners of each ``[::]`` that fell back to IPv4, by port. The IPv4 one is first."""

    async def bind(
        self, tasks: Tasks, address: Address, *, reuse_port: bool
    ) -> tuple[list[Listener[SocketStream]], list[str]]:
        """Return the listeners and bound addresses of ``address``. Raises :class:`ConfigurationError`."""
        if isinstance(address, TcpAddress):
            if is_ipv6_wildcard(address):
                return await self._bind_wildcard(tasks, address, reuse_port)
            if address.port in self._fallbacks and ":" not in address.host:
                await self._close_fallback(address.port)
        return await listen(address, backlog=self._backlog, reuse_port=reuse_port)

    async def _bind_wildcard(
        self, tasks: Tasks, address: TcpAddress, reuse_port: bool
    ) -> tuple[list[Listener[SocketStream]], list[str]]:
        if self._is_paired(address.port):
            try:
                return await open_listeners(address, backlog=self._backlog, reuse_port=reuse_port, may_fall_back=False)
            except ConfigurationError as error:
                if getattr(error.__cause__, "errno", None) not in NO_SUCH_FAMILY:
                    raise
            return [], [target for target in self.targets if address.port in ipv4_ports([target])]
        listeners, targets = await listen(address, backlog=self._backlog, reuse_port=reuse_port)
        port = listeners[0].extra(SocketAttribute.local_port)
        if listeners[0].extra(SocketAttribute.family) == socket.AF_INET:
            self._fallbacks[port] = listeners
        tasks.start_soon(self._warn_unless_paired, port, targets[0])
        return listeners, targets

    def _is_paired(self, port: int) -> bool:
        return port not in self._fallbacks and port in ipv4_ports(self.targets)

    async def _close_fallback(self, port: int) -> None:
        ipv4, *ipv6 = self._fallbacks.pop(port)
        self.targets.remove(f"{ipv4.extra(SocketAttribute.local_address)[0]}:{port}")
        if ipv6:
            self.targets.append(f"[::]:{port}")
        await self._acceptor.release(ipv4)

    async def _warn_unless_paired(self, port: int, target: str) -> None:
        try:
            await anyio.sleep(_PAIRING_TIMEOUT)
        finally:  # also if the server closes sooner, perhaps because its client could not connect
            if not self._is_paired(port):
                warn_of_wildcard(target)
