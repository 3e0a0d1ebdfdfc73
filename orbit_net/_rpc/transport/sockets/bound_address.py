"""Binding a listening address from synchronous code, before a server accepts from it."""

from __future__ import annotations

import errno
import socket
from typing import TYPE_CHECKING, Final, Self

from orbit_net._base.public import set_module
from orbit_net._rpc.transport.sockets.address import TcpAddress, UnixAddress, parse_address
from orbit_net._rpc.transport.sockets.socket import adopt, check_reuse_port, need_sockets
from orbit_net._rpc.transport.sockets.unix_listener import SocketFile, UnixListener, bind_unix
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from anyio.abc import Listener, SocketStream

_NO_SUCH_ADDRESS: Final = frozenset({errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL})
"""Errors for an address that this host lacks, such as ``::1`` where IPv6 is off."""
_ATTEMPTS: Final = 5
"""Ephemeral ports to try: one that is free on a host's first address may be in use on its second."""


@set_module("orbit_net.server")
class BoundAddress:
    """An address that is bound now, and served when it is passed to :meth:`Server.listen`. Needs no event loop.

    Use it to learn an ephemeral port early, or to bind before dropping privileges. Connections wait in the accept queue
    until then. ``[::]`` accepts IPv4 too. As a context manager, it closes on exit unless a server has taken it.

    Args:
        address: Where to listen, as for :meth:`Server.listen`. Looking up a host name blocks.
        reuse_port: Set SO_REUSEPORT.
        backlog: The length of the accept queue.

    Raises:
        ConfigurationError: The address is malformed or cannot be bound.
    """

    def __init__(self, address: str, *, reuse_port: bool = False, backlog: int = 1_024) -> None:
        where = parse_address(address)
        check_reuse_port(where, reuse_port=reuse_port)
        self.address = address
        """The address as it was given."""
        self.port: int | None = None
        """The TCP port, or None for a Unix socket."""
        self.targets = [str(where)]
        """The targets that clients can connect to."""
        self._file: SocketFile | None = None
        try:
            need_sockets(where)
            if isinstance(where, UnixAddress):
                raw, self._file = bind_unix(where.path, backlog=backlog)
                self._sockets = [raw]
            else:
                self._sockets = _bind_tcp(where, reuse_port, backlog)
                self.port = self._sockets[0].getsockname()[1]
                self.targets = [str(TcpAddress(*raw.getsockname()[:2])) for raw in self._sockets]
        except (OSError, ValueError) as error:
            raise ConfigurationError(f"cannot listen on {where}: {error}") from error

    async def _take(self) -> list[Listener[SocketStream]]:
        """Return listeners that own the sockets from now on."""
        if not self._sockets:
            raise ConfigurationError(f"cannot listen on {self.address}: it is closed, or a server already serves it")
        sockets, file, self._sockets, self._file = self._sockets, self._file, [], None
        listeners = await adopt(sockets)
        return listeners if file is None else [UnixListener(listeners[0], file.path)]

    def close(self) -> None:
        """Release the address. No effect once a server has taken it."""
        if self._file is not None:
            self._file.unlink()
        while self._sockets:
            self._sockets.pop().close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<BoundAddress {', '.join(self.targets)}>"


def _bind_tcp(address: TcpAddress, reuse_port: bool, backlog: int) -> list[socket.socket]:
    for _ in range(_ATTEMPTS - 1 if address.port == 0 else 0):
        try:
            return _bind_all(address, reuse_port, backlog)
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
    return _bind_all(address, reuse_port, backlog)


def _bind_all(address: TcpAddress, reuse_port: bool, backlog: int) -> list[socket.socket]:
    """Listen on one port of each address of the host that this machine has."""
    if address.host == "::" and not socket.has_dualstack_ipv6():
        address = TcpAddress("0.0.0.0", address.port)
    found = socket.getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM)
    sockets: list[socket.socket] = []
    port, missing = address.port, OSError("the host has no address")
    try:
        for family, (host, _, *rest) in dict.fromkeys((each[0], each[4]) for each in found):
            try:
                sockets.append(_listening(family, (host, port, *rest), reuse_port, backlog))
            except OSError as error:
                if error.errno not in _NO_SUCH_ADDRESS:
                    raise
                missing = error
            else:
                port = sockets[0].getsockname()[1]
    except BaseException:
        for raw in sockets:
            raw.close()
        raise
    if not sockets:
        raise missing
    return sockets


def _listening(family: int, address: tuple[object, ...], reuse_port: bool, backlog: int) -> socket.socket:
    raw = socket.socket(family, socket.SOCK_STREAM)
    try:
        # On Windows, SO_REUSEADDR would let another program take the port.
        raw.setsockopt(socket.SOL_SOCKET, getattr(socket, "SO_EXCLUSIVEADDRUSE", socket.SO_REUSEADDR), 1)
        if reuse_port:
            raw.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        if family == socket.AF_INET6:
            raw.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        raw.bind(address)
        raw.listen(backlog)
    except BaseException:
        raw.close()
        raise
    return raw
