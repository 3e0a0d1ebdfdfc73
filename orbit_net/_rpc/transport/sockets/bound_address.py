"""Binding a listening address from synchronous code, before a server accepts from it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Self

from orbit_net._base.public import set_module
from orbit_net._rpc.transport.sockets.address import TcpAddress, UnixAddress, parse_address
from orbit_net._rpc.transport.sockets.binding import BindOptions, bind_blocking
from orbit_net._rpc.transport.sockets.socket import adopt, check_reuse_port, need_sockets
from orbit_net._rpc.transport.sockets.unix_listener import SocketFile, UnixListener, bind_unix
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from anyio.abc import Listener, SocketStream


@set_module("orbit_net.server")
class BoundAddress:
    """An address that is bound now, and served when it is passed to :meth:`Server.listen`. Needs no event loop.

    Use it to learn an ephemeral port early, or to bind before dropping privileges. Connections wait in the accept queue
    until then. ``[::]`` accepts IPv4 too. As a context manager, it closes on exit unless a server has taken it.

    Args:
        address: Where to listen, as for :meth:`Server.listen`, except for ``*``. Looking up a host name blocks.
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
                self._sockets = bind_blocking(where, BindOptions(backlog=backlog, reuse_port=reuse_port))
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
