"""Listening sockets that several worker processes or threads share on one address."""

from __future__ import annotations

import socket as _socket
import struct
import sys
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, Self

from anyio.abc import SocketAttribute

from orbit_net._base.fork import close_in_child
from orbit_net._rpc.transport.sockets.address import TcpAddress
from orbit_net._rpc.transport.sockets.binding import is_ipv6_wildcard, warn_of_wildcard
from orbit_net._rpc.transport.sockets.socket import listen

if TYPE_CHECKING:
    from socket import socket

    from anyio.abc import Listener, SocketStream

    from orbit_net._rpc.transport.sockets.address import Address


_SPREADS: Final = sys.platform == "linux"
"""Whether SO_REUSEPORT balances connections among sockets. Other systems give them all to one socket."""

_MIN_TIMEOUT: Final = struct.pack("@ll", 0, 1)
"""The shortest socket timeout, as a ``struct timeval``."""

_NEIGHBOURS: Final = 3
"""How many other workers back up each worker's socket. Not all, since each connection wakes every one of them."""


@dataclass(frozen=True, slots=True)
class ProcessSockets:
    """The listening sockets of one server worker process.

    It accepts connections from its ``own`` sockets, and from those of the ``others`` when these workers fall behind.
    """

    own: list[socket]
    others: list[socket]


class SharedAddress:
    """The listening sockets of all server worker processes on one address.

    On Linux each worker has its own, balanced by ``SO_REUSEPORT``. On other systems and for Unix sockets, all share the
    same. The supervisor keeps them open too, so connections queued for a worker that exits are not lost.
    """

    def __init__(
        self, sockets: list[list[socket]], targets: list[str], listeners: list[Listener[SocketStream]]
    ) -> None:
        self.targets = targets
        self._sockets = sockets
        self._listeners = listeners

    @classmethod
    async def open(cls, address: Address, *, processes: int, backlog: int) -> Self:
        """Listen on ``address``. Raises :class:`ConfigurationError` if it is in use."""
        # Bind exclusively first, or two programs with SO_REUSEPORT would silently share each other's calls.
        listeners, targets = await listen(address, backlog=backlog)
        if is_ipv6_wildcard(address):
            warn_of_wildcard(targets[0])
        sockets = _sockets_of(listeners)
        if not isinstance(address, TcpAddress) or not _SPREADS:
            return cls([sockets] * processes, targets, listeners)
        port = sockets[0].getsockname()[1]
        for listener in listeners:
            await listener.aclose()
        shared = cls([], targets, [])
        try:
            for _ in range(processes):
                more, _ = await listen(TcpAddress(address.host, port), backlog=backlog, reuse_port=True)
                shared._listeners += more
                shared._sockets.append(_sockets_of(more))
        except BaseException:
            await shared.aclose()
            raise
        return shared

    @property
    def processes(self) -> list[ProcessSockets]:
        """The listening sockets of each worker process."""
        count = len(self._sockets)
        return [ProcessSockets(own, self._others(number, count)) for number, own in enumerate(self._sockets)]

    def _others(self, number: int, count: int) -> list[socket]:
        own = self._sockets[number]
        near = [self._sockets[number - distance] for distance in range(1, min(_NEIGHBOURS + 1, count))]
        return [raw for sockets in near if sockets is not own for raw in sockets]

    async def aclose(self) -> None:
        """Close this process's sockets. The address is free once the workers have closed theirs."""
        while self._listeners:
            await self._listeners.pop().aclose()

    def __repr__(self) -> str:
        return f"<SharedAddress {', '.join(self.targets)}, {len(self._sockets)} processes>"


def _sockets_of(listeners: list[Listener[SocketStream]]) -> list[socket]:
    sockets: list[socket] = [listener.extra(SocketAttribute.raw_socket) for listener in listeners]
    for raw in sockets:
        close_in_child(raw)
        # Blocking mode is shared between processes, and PyPy turns it on when it receives a socket. The timeout keeps
        # accept() from hanging when another worker took the connection first.
        raw.setsockopt(_socket.SOL_SOCKET, _socket.SO_RCVTIMEO, _MIN_TIMEOUT)
    return sockets
