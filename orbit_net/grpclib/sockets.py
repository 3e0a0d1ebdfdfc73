"""Creates a server's listening sockets as asyncio's ``create_server`` does."""

from __future__ import annotations

import os
import socket
import sys
from typing import TYPE_CHECKING, Any

import anyio

from orbit_net.net import TcpAddress, UnixAddress

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net.net import Address

__all__ = ["BoundSockets", "address_of", "bound"]


class BoundSockets:
    """Holds a server's listening ``sockets``, like ``asyncio.Server``, so that code for grpclib can read the port."""

    def __init__(self, sockets: Sequence[socket.socket] = ()) -> None:
        self.sockets = tuple(sockets)


def address_of(raw: socket.socket) -> Address:
    """Return the local address that a socket is bound to."""
    name: Any = raw.getsockname()
    if isinstance(name, tuple):
        return TcpAddress(name[0], name[1])
    return UnixAddress(os.fsdecode(name))


async def bound(
    host: str | Sequence[str] | None,
    port: int | None,
    family: int,
    flags: int,
    *,
    backlog: int,
    reuse_address: bool | None,
    reuse_port: bool | None,
) -> list[socket.socket]:
    """Return a listening socket for each address of one or several hosts; None or an empty string means all interfaces.

    Raises :class:`OSError` if an address cannot be bound, after closing the sockets already opened.
    """
    found = []
    for name in [host] if host is None or isinstance(host, str | bytes) else host:
        found += await anyio.getaddrinfo(name or None, port or 0, family=family, type=socket.SOCK_STREAM, flags=flags)
    if not found:
        raise ValueError("cannot start the server: the list of hosts is empty")
    reuse_address = os.name == "posix" and sys.platform != "cygwin" if reuse_address is None else reuse_address
    sockets: list[socket.socket] = []
    try:
        for kind, _, _, _, address in dict.fromkeys(found):
            try:
                raw = socket.socket(kind, socket.SOCK_STREAM)
            except OSError:
                continue  # a family that the system knows by name only
            sockets.append(raw)
            if reuse_address:
                raw.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if reuse_port:
                raw.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            if kind == socket.AF_INET6:
                raw.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            raw.bind(address)
            raw.listen(backlog)
    except BaseException:
        for raw in sockets:
            raw.close()
        raise
    return sockets
