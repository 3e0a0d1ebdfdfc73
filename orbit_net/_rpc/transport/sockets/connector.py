"""Opening a TCP or Unix socket to an address."""

from __future__ import annotations

import os
import socket as _socket
import sys
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import anyio

from orbit_net._base.aio.backend import running_loop
from orbit_net._base.aio.overlapped import running_proactor
from orbit_net._base.fork import close_in_child
from orbit_net._base.system import WINDOWS
from orbit_net._rpc.transport.sockets.address import TcpAddress, UnixAddress
from orbit_net._rpc.transport.sockets.happy_eyeballs import interleave, race
from orbit_net._rpc.transport.sockets.socket import lookup, need_sockets, prepare_socket
from orbit_net._rpc.transport.sockets.socket_stream import SocketStream
from orbit_net.errors import ConnectError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit_net._rpc.transport.sockets.address import Address

    Lookup = Callable[[TcpAddress], Awaitable[list[TcpAddress]]]


_DELAY: Final = 0.25
"""Seconds before the next address is tried in parallel (RFC 8305 §5)."""
_PAUSE: Final = 0.005
"""Seconds between attempts on a Unix socket with a full backlog, for which there is no readiness event."""


async def connect(address: Address, *, tcp_keepalive: float | None = None) -> SocketStream:
    """Connect to ``address``. Raises :class:`ConnectError` with the system's reason.

    A host name is resolved, and its addresses are raced (RFC 8305). ``tcp_keepalive`` is as for
    ``prepare_socket``. Cancellation closes any socket that was opened.
    """
    return await connect_with(lookup, address, tcp_keepalive)


async def connect_with(find: Lookup, address: Address, tcp_keepalive: float | None) -> SocketStream:
    """Like :func:`connect`, with ``find`` to resolve a host name."""
    try:
        need_sockets(address)
        if isinstance(address, UnixAddress):
            return SocketStream(await _open(_socket.AF_UNIX, address.path, tcp_keepalive))
        return SocketStream(await _connect_tcp(find, address, tcp_keepalive))
    except ConnectError:  # already has the full message
        raise
    except (OSError, ValueError) as error:  # ValueError: an invalid path
        raise ConnectError(f"cannot connect to {address}: {error}") from error


async def _connect_tcp(find: Lookup, address: TcpAddress, tcp_keepalive: float | None) -> _socket.socket:
    family = _family(address.host)
    if family is not None:
        return await _open(family, (address.host, address.port), tcp_keepalive)
    found = [(one.host, one.port) for one in interleave(await find(address)) if isinstance(one, TcpAddress)]
    attempts = [partial(_open, _family(host) or _socket.AF_INET6, (host, port), tcp_keepalive) for host, port in found]
    if len(attempts) == 1:
        return await attempts[0]()
    won, errors = await race(attempts, _DELAY, OSError, _socket.socket.close)
    if not won:
        raise errors[0]
    return won[0]


def _family(host: str) -> int | None:
    """Return the family of an IP address, or None for a host name or an address with a zone."""
    for family in (_socket.AF_INET, _socket.AF_INET6):
        try:
            _socket.inet_pton(family, host)
        except OSError:
            continue
        return family
    return None


async def _open(family: int, address: Any, tcp_keepalive: float | None) -> _socket.socket:
    """Connect one socket to one address, and set its options; raises :class:`OSError`."""
    raw = _socket.socket(family, _socket.SOCK_STREAM)
    close_in_child(raw)
    try:
        raw.setblocking(False)
        if WINDOWS:
            address = _windows_address(family, *address)
        if running_proactor():
            await running_loop().sock_connect(raw, address)
        else:
            await _connect(raw, address)
        prepare_socket(raw, tcp_keepalive=tcp_keepalive)
    except BaseException:
        raw.close()
        raise
    return raw


def _windows_address(family: int, host: str, port: int) -> Any:
    """Return the complete socket address, which ConnectEx needs. As elsewhere, a wildcard address means loopback."""
    host = {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(host, host)
    if "%" in host:
        return _socket.getaddrinfo(host, port, family, flags=_socket.AI_NUMERICHOST)[0][4]
    return (host, port) if family == _socket.AF_INET else (host, port, 0, 0)


async def _connect(raw: _socket.socket, address: Any) -> None:
    while True:
        try:
            raw.connect(address)
        except (BlockingIOError, InterruptedError):
            if raw.family not in (_socket.AF_INET, _socket.AF_INET6):
                await anyio.sleep(_PAUSE)
                continue
            await anyio.wait_writable(raw)
            code = raw.getsockopt(_socket.SOL_SOCKET, _socket.SO_ERROR)
            if code:
                raise _socket_error(code) from None
        return


def _socket_error(code: int) -> OSError:
    if sys.platform == "win32":
        from ctypes import WinError  # noqa: PLC0415 - os.strerror() does not know Winsock's codes

        return WinError(code)
    return OSError(code, os.strerror(code))
