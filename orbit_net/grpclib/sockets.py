"""Creates a server's listening sockets as asyncio's ``create_server`` does."""

from __future__ import annotations

import errno
import os
import socket
import sys
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any

from orbit_net._rpc.transport.sockets.binding import (
    NO_SUCH_FAMILY,
    BindOptions,
    Endpoint,
    address_info,
    bind_endpoints,
    endpoints_of,
)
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
    names = [host] if host is None or isinstance(host, str | bytes) else list(host)
    if not names:
        raise ValueError("cannot start the server: the list of hosts is empty")
    if reuse_address is None:
        reuse_address = os.name == "posix" and sys.platform != "cygwin"
    options = BindOptions(backlog=backlog, reuse_address=reuse_address, reuse_port=bool(reuse_port))
    sockets: list[socket.socket] = []
    seen: set[Endpoint] = set()
    with ExitStack() as opened:
        for name in names:
            found = await address_info(name or None, port or 0, family=family, kind=socket.SOCK_STREAM, flags=flags)
            endpoints = [endpoint for endpoint in endpoints_of(found) if endpoint not in seen]
            if not endpoints:
                continue
            seen.update(endpoints)
            # The port may have been given as a string. An address of a family that Python lacks has none.
            number = next(address[1] for *_, address in found if isinstance(address[0], str))
            try:
                sockets += map(opened.enter_context, bind_endpoints(endpoints, number, options))
            except OSError as error:
                if error.errno not in NO_SUCH_FAMILY:
                    raise
        opened.pop_all()
    if not sockets:
        raise OSError(errno.EAFNOSUPPORT, f"cannot listen on {host!r}: its address family is not available")
    return sockets
