"""Listening, name lookup, socket options and peer information. System errors become orbit_net errors here."""

from __future__ import annotations

import logging
import socket as _socket
import sys
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final, cast

import anyio
from anyio.abc import SocketAttribute
from anyio.streams.tls import TLSAttribute

from orbit_net._base.aio.backend import has_custom_resolver
from orbit_net._base.aio.threads import look_up_apart
from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._base.public import set_module
from orbit_net._rpc.transport.sockets.address import TcpAddress, UnixAddress
from orbit_net._rpc.transport.sockets.binding import (
    BindOptions,
    as_listener,
    bind,
    bind_ipv6_wildcard,
    is_ipv6_wildcard,
)
from orbit_net._rpc.transport.sockets.certificate import Certificate
from orbit_net._rpc.transport.sockets.loss import LOST, attribute_of, has_lost_socket
from orbit_net._rpc.transport.sockets.peer_credentials import peer_credentials
from orbit_net._rpc.transport.sockets.socket_stream import anyio_address
from orbit_net._rpc.transport.sockets.unix_listener import listen_unix
from orbit_net.errors import ConfigurationError, ConnectError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping, Sequence

    from anyio.abc import ByteStream, Listener, SocketStream

    from orbit_net._rpc.transport.sockets.address import Address


_log: Final = logging.getLogger("orbit_net.net")


@set_module("orbit_net.net")
@dataclass(frozen=True, slots=True)
class Peer:
    """The remote end of a connection, compatible with grpclib's ``Peer``.

    ``certificate`` is its verified TLS certificate, and ``identity`` is the identity that a handler recorded after
    authenticating it (see ``ServerStream.identify_peer``). Either may be None.

    On a Unix socket, ``pid``, ``uid`` and ``gid`` are the peer's process and its effective user and group when the
    connection was made. Each is None on other connections, and where the system does not report it. They take no part
    in comparing peers.
    """

    address: tuple[str, int] | str | None
    certificate: Certificate | None = None
    identity: Any = None
    pid: int | None = field(default=None, kw_only=True, compare=False, repr=False)
    uid: int | None = field(default=None, kw_only=True, compare=False, repr=False)
    gid: int | None = field(default=None, kw_only=True, compare=False, repr=False)

    def addr(self) -> tuple[str, int] | str | None:
        """Return the host and port, a socket path, or None if the byte stream has no address."""
        return self.address

    def cert(self) -> Mapping[str, Any] | None:
        """Return the result of :meth:`ssl.SSLSocket.getpeercert`, or None without a verified certificate."""
        return None if self.certificate is None else self.certificate.details

    @property
    def host(self) -> str:
        """The peer's IP address or socket path, without a port; empty if it is unknown."""
        return str(self.address[0] if isinstance(self.address, tuple) else self.address or "")

    def __str__(self) -> str:
        match self.address:
            case (str(host), int(port), *_):
                return str(TcpAddress(host, port))
            case str(path) if path:
                return f"unix:{path}"
        return "local"


def peer_of(stream: ByteStream) -> Peer:
    """Return the remote address, TLS certificate and Unix credentials of a byte stream, as a :class:`Peer`."""
    address = attribute_of(stream, SocketAttribute.remote_address)
    certificate = _certificate_of(stream)
    if isinstance(address, (tuple, list)):
        return Peer((str(address[0]), int(address[1])), certificate)
    pid, uid, gid = peer_credentials(attribute_of(stream, SocketAttribute.raw_socket))
    return Peer(address or None, certificate, pid=pid, uid=uid, gid=gid)


def _certificate_of(stream: ByteStream) -> Certificate | None:
    der = attribute_of(stream, TLSAttribute.peer_certificate_binary)
    details = attribute_of(stream, TLSAttribute.peer_certificate) if der else None
    return Certificate(der, details) if der and details else None


_PROBES: Final = 4
"""Unanswered TCP keepalive probes after which the connection is dropped."""


def prepare(stream: ByteStream, *, tcp_keepalive: float | None) -> None:
    """Set TCP_NODELAY and TCP keepalive on a byte stream's socket, if it has one; see :func:`prepare_socket`."""
    raw = attribute_of(stream, SocketAttribute.raw_socket)
    if raw is not None:
        prepare_socket(raw, tcp_keepalive=tcp_keepalive)


def prepare_socket(raw: _socket.socket, *, tcp_keepalive: float | None) -> None:
    """Set TCP_NODELAY and TCP keepalive on a TCP socket. An option that the system rejects is skipped.

    ``tcp_keepalive`` is the idle time and the probe interval in seconds; None keeps the system's setting. No effect on
    other socket families.
    """
    if raw.family not in (_socket.AF_INET, _socket.AF_INET6):
        return
    # Nagle's algorithm holds a small frame until the last is acknowledged, and the peer delays that by up to 40 ms.
    tune(raw, _socket.IPPROTO_TCP, _socket.TCP_NODELAY, 1)
    if tcp_keepalive is not None:
        tune(raw, _socket.SOL_SOCKET, _socket.SO_KEEPALIVE, 1)
        seconds = max(1, round(tcp_keepalive))
        idle = "TCP_KEEPIDLE" if hasattr(_socket, "TCP_KEEPIDLE") else "TCP_KEEPALIVE"  # the name on macOS
        for name, value in ((idle, seconds), ("TCP_KEEPINTVL", seconds), ("TCP_KEEPCNT", _PROBES)):
            option = getattr(_socket, name, None)  # not every system has all of them
            if option is not None:
                tune(raw, _socket.IPPROTO_TCP, option, value)


def tune(raw: _socket.socket, level: int, option: int, value: int) -> None:
    """Set a socket option that a connection also works without. A rejection is only logged.

    Some systems define options that they do not implement. If the cause is a lost connection, its next read fails too.
    """
    try:
        raw.setsockopt(level, option, value)
    except OSError as error:
        _log.debug("setting socket option %d of level %d failed, continuing without it: %s", option, level, error)


async def end_stream(stream: ByteStream) -> None:
    """Half-close a byte stream, if it supports that."""
    send_eof = getattr(stream, "send_eof", None)
    if send_eof is None:
        return
    try:
        await send_eof()
    except RuntimeError:
        if not has_lost_socket(stream):
            raise


async def close_stream(stream: ByteStream, seconds: float) -> None:
    """Close a byte stream within ``seconds``, shielded from cancellation. Unexpected errors are logged."""
    with anyio.move_on_after(seconds, shield=True):
        try:
            await stream.aclose()
        except LOST:
            return
        except BaseException as error:  # noqa: BLE001 - may be a user's byte stream
            reraise_fatal(error)
            _log.exception("closing %s failed", type(stream).__name__)


def need_sockets(address: Address) -> None:
    """Raise :class:`OSError` if this platform has no sockets for ``address``.

    In a browser, sockets can be made and connected but never carry data. Python on Windows has no Unix sockets.
    """
    if sys.platform == "emscripten":
        raise OSError("Python has no sockets in a browser, where a channel needs the protocol grpc-web or connect")
    if isinstance(address, UnixAddress) and not hasattr(_socket, "AF_UNIX"):
        raise OSError("Python has no Unix sockets on this platform; use host:port")


async def lookup(address: TcpAddress) -> list[TcpAddress]:
    """Return all addresses of a host, in the system's order; raises :class:`ConnectError` when it has none."""
    return await lookup_keeping(address, lambda _: None)


async def lookup_keeping(address: TcpAddress, keep: Callable[[list[TcpAddress]], None]) -> list[TcpAddress]:
    """Like :func:`lookup`. If :func:`has_own_lookup`, a thread passes the result to ``keep``, even once cancelled."""
    try:
        return _addresses(await _address_info(address, keep))
    except (OSError, UnicodeError) as error:
        if address.host.lower().endswith(".localhost"):  # loopback (RFC 6761 §6.3), which not every libc knows
            return await lookup(TcpAddress("localhost", address.port))
        raise ConnectError(f"cannot connect to {address}: {error}") from error


def has_own_lookup(address: TcpAddress) -> bool:
    """Return whether a thread of ours looks up ``address``, and not the event loop."""
    # The standard library has only IDNA 2003, which maps some names to other hosts than anyio does.
    return address.host.isascii() and not has_custom_resolver()


def _addresses(found: Sequence[Any]) -> list[TcpAddress]:
    # Already sorted by RFC 6724. The caller interleaves the families.
    # Without IPv6 support, Python gives the number of the family in place of the host.
    return [TcpAddress(*anyio_address(one)) for *_, one in found if isinstance(one[0], str)]


async def _address_info(address: TcpAddress, keep: Callable[[list[TcpAddress]], None]) -> Sequence[Any]:
    if not has_own_lookup(address):
        with suppress(RuntimeError):  # asyncio's executor rejects jobs once the main thread has ended
            return await anyio.getaddrinfo(address.host, address.port, type=_socket.SOCK_STREAM)  # noqa: TID251
    host = address.host.encode() if address.host.isascii() else address.host

    def ask() -> Sequence[Any]:
        found = _socket.getaddrinfo(host, address.port, 0, _socket.SOCK_STREAM, 0, 0)
        keep(_addresses(found))
        return found

    return await look_up_apart(ask)


def check_reuse_port(address: Address, *, reuse_port: bool) -> None:
    """Raise :class:`ConfigurationError` if ``reuse_port`` is set and SO_REUSEPORT cannot apply to ``address``."""
    if reuse_port and isinstance(address, UnixAddress):
        raise ConfigurationError(f"cannot listen on {address} with reuse_port: a Unix socket has no port to share")
    if reuse_port and not hasattr(_socket, "SO_REUSEPORT"):
        raise ConfigurationError(f"cannot listen on {address} with reuse_port: this system cannot share ports")


async def listen(
    address: Address, *, backlog: int = 1_024, reuse_port: bool = False
) -> tuple[list[Listener[SocketStream]], list[str]]:
    """Listen on ``address``. Return a listener for each of its IP addresses, and the addresses with the bound port.

    A stale Unix socket file is replaced, and ours is removed on close. ``reuse_port`` sets SO_REUSEPORT. Raises
    :class:`ConfigurationError` if the address cannot be bound.

    The host ``*`` means all addresses of both families. ``[::]`` accepts only IPv6, unless the machine's network has no
    IPv6: it then accepts IPv4 too, and its bound address is an IPv4 one.
    """
    return await open_listeners(address, backlog=backlog, reuse_port=reuse_port, may_fall_back=True)


async def open_listeners(
    address: Address, *, backlog: int, reuse_port: bool, may_fall_back: bool
) -> tuple[list[Listener[SocketStream]], list[str]]:
    """Like :func:`listen`, but ``[::]`` falls back to IPv4 only with ``may_fall_back``."""
    check_reuse_port(address, reuse_port=reuse_port)
    try:
        need_sockets(address)
        if isinstance(address, UnixAddress):
            return [await listen_unix(address.path, backlog=backlog)], [str(address)]
        options = BindOptions(backlog=backlog, reuse_port=reuse_port)
        is_wildcard = may_fall_back and is_ipv6_wildcard(address)
        if is_wildcard:
            sockets = await bind_ipv6_wildcard(address.port, options)
        else:
            sockets = await bind(address, options)
    except (OSError, ValueError) as error:  # the latter for an invalid path or name
        raise ConfigurationError(f"cannot listen on {address}: {error}") from error
    listeners = await adopt(sockets)
    # Programs expect one target for an IP address, and the IPv6 socket of a fallback may be unreachable.
    reachable = listeners[:1] if is_wildcard else listeners
    return listeners, targets_of(address, reachable)


async def adopt(sockets: Iterable[_socket.socket]) -> list[Listener[SocketStream]]:
    """Wrap listening ``sockets`` in listeners that own them. Raises :class:`ConfigurationError` for other sockets."""
    try:
        return [await as_listener(raw) for raw in sockets]
    except (OSError, TypeError, ValueError) as error:
        raise ConfigurationError(f"cannot listen on the given sockets: {error}") from error


def targets_of(address: Address, listeners: Sequence[Listener[SocketStream]]) -> list[str]:
    """Return the addresses at which clients can reach the listeners of ``address``."""
    if isinstance(address, UnixAddress):
        return [str(address)]
    bound = [cast("tuple[str, int]", listener.extra(SocketAttribute.local_address)) for listener in listeners]
    return list(dict.fromkeys(str(TcpAddress(host, port)) for host, port, *_ in bound))
