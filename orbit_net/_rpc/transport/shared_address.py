"""The sockets by which several processes accept connections at one address."""

from __future__ import annotations

import socket as _socket
import struct
import sys
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, Self

from anyio.abc import SocketAttribute

from orbit_net._base.fork import close_in_child
from orbit_net._base.public import set_module
from orbit_net._rpc.transport.address import TcpAddress
from orbit_net._rpc.transport.socket import listen

if TYPE_CHECKING:
    from socket import socket

    from anyio.abc import Listener, SocketStream

    from orbit_net._rpc.transport.address import Address


_SPREADS: Final = sys.platform == "linux"
"""Whether the system shares connections out among the sockets of one port; others give all of them to one socket."""

_AT_ONCE: Final = struct.pack("@ll", 0, 1)
"""The shortest timeout that there is, as the system wants it."""

_NEIGHBOURS: Final = 3
"""Processes that stand in for each: not all, for every one of them is woken by each connection."""


@set_module("orbit_net.net")
@dataclass(frozen=True, slots=True)
class ProcessSockets:
    """What one process accepts from: its ``own`` sockets and, when they are slow to, those of a few ``others``."""

    own: list[socket]
    others: list[socket]


@set_module("orbit_net.net")
class SharedAddress:
    """Each process has sockets of its own, among which Linux shares the connections out evenly (``SO_REUSEPORT``).

    On other systems, and at a Unix socket, all have the same, and whoever is first takes the next connection. All are
    open here as well: what the system has accepted for a process that ends is not lost.
    """

    def __init__(
        self, sockets: list[list[socket]], targets: list[str], listeners: list[Listener[SocketStream]]
    ) -> None:
        self.targets = targets
        self._sockets = sockets
        self._listeners = listeners

    @classmethod
    async def open(cls, address: Address, *, processes: int, backlog: int) -> Self:
        """Listen on ``address``, which nobody else may do. Raises :class:`ConfigurationError`."""
        # First alone: two programs that were both told to share the port would each get half of the other's calls.
        listeners, targets = await listen(address, backlog=backlog)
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
        """What each process is given."""
        count = len(self._sockets)
        return [ProcessSockets(own, self._others(number, count)) for number, own in enumerate(self._sockets)]

    def _others(self, number: int, count: int) -> list[socket]:
        own = self._sockets[number]
        near = [self._sockets[number - distance] for distance in range(1, min(_NEIGHBOURS + 1, count))]
        return [raw for sockets in near if sockets is not own for raw in sockets]

    async def aclose(self) -> None:
        """Close them here. The address is free when the last process has closed its own."""
        while self._listeners:
            await self._listeners.pop().aclose()

    def __repr__(self) -> str:
        return f"<SharedAddress {', '.join(self.targets)}, {len(self._sockets)} processes>"


def _sockets_of(listeners: list[Listener[SocketStream]]) -> list[socket]:
    sockets: list[socket] = [listener.extra(SocketAttribute.raw_socket) for listener in listeners]
    for raw in sockets:
        close_in_child(raw)
        # Whether a socket blocks is one thing for all processes, and PyPy lets it as soon as one of them gets it. Then
        # another one, that was about to accept a connection which a third has taken, would wait for the next.
        raw.setsockopt(_socket.SOL_SOCKET, _socket.SO_RCVTIMEO, _AT_ONCE)
    return sockets
