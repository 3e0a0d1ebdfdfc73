"""Binds the listening TCP sockets of all servers.

A host is first resolved to endpoints, which then share one port. As in grpcio, an endpoint that this machine lacks is
skipped, and binding fails only if none is left.

The meaning of ``[::]`` depends on the caller, and must not change, because a firewall may cover only one family:

- :func:`bind_blocking` makes it dual-stack, as grpcio does.
- :func:`bind` makes it IPv6-only.
- :func:`bind_ipv6_wildcard` does too, but falls back to IPv4 on a machine without IPv6.
"""

from __future__ import annotations

import errno
import logging
import socket
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from functools import partial
from ipaddress import ip_address
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import anyio
import anyio.lowlevel
from anyio.abc import SocketListener

from orbit_net._base.aio.backend import has_custom_resolver
from orbit_net._base.aio.threads import has_own_executor, look_up_apart
from orbit_net._rpc.transport.sockets.address import ExplicitIpv6, TcpAddress, parse_address

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from orbit_net._rpc.transport.sockets.address import Address

_log: Final = logging.getLogger("orbit_net.server")

NO_SUCH_FAMILY: Final = frozenset({errno.EAFNOSUPPORT, errno.EPROTONOSUPPORT, errno.EPERM})
"""Errors for an address family that the kernel lacks or a sandbox forbids."""
_NO_SUCH_ADDRESS: Final = NO_SUCH_FAMILY | {errno.EADDRNOTAVAIL}
"""Errors for an address that this machine lacks, such as ``::1`` where IPv6 is off."""
_ATTEMPTS: Final = 10
"""Ephemeral ports to try: one that is free on a host's first address may be in use on its second."""
MAX_BACKLOG: Final = 65_536
"""The longest accept queue to request. Systems cap it further, but reject a number that overflows a C int."""
_ALL_ADDRESSES: Final = "*"
"""The host that means all addresses of both families, as in glibc. Other resolvers do not know it."""


class Endpoint(NamedTuple):
    """An IP address to bind. ``scope`` is the interface index of a link-local IPv6 address."""

    family: int
    host: str
    scope: int = 0


_ANY_IPV4: Final = Endpoint(socket.AF_INET, "0.0.0.0")
_ANY_IPV6: Final = Endpoint(socket.AF_INET6, "::")
_LOOPBACK_IPV4: Final = Endpoint(socket.AF_INET, "127.0.0.1")
_WILDCARDS: Final = (_ANY_IPV4, _ANY_IPV6) if socket.has_ipv6 else (_ANY_IPV4,)


@dataclass(frozen=True, slots=True, kw_only=True)
class BindOptions:
    """The options of a listening socket. ``reuse_address=None`` allows a quick restart, but no second listener."""

    backlog: int
    reuse_port: bool = False
    reuse_address: bool | None = None


async def as_listener(raw: socket.socket) -> SocketListener:
    """Wrap a listening socket in a listener that owns it."""
    expected: object = socket.socket
    if isinstance(expected, type) and isinstance(raw, expected):
        return await SocketListener.from_socket(raw)
    # gevent or a mock has replaced the class that anyio checks for, but anyio also takes a descriptor.
    return await SocketListener.from_socket(raw.detach() if hasattr(raw, "detach") else raw)


# --- resolving ---


async def bind(address: TcpAddress, options: BindOptions) -> list[socket.socket]:
    """Return the listening sockets of ``address``, IPv4 first. Raises :class:`OSError`."""
    if address.literal and "%" not in address.host:
        await anyio.lowlevel.checkpoint()
        family = socket.AF_INET6 if ":" in address.host else socket.AF_INET
        return bind_endpoints([Endpoint(family, address.host)], address.port, options)
    # Prefer the families that the machine's network has. That filter ignores loopback, so it may leave nothing to bind.
    try:
        return bind_endpoints(await _resolve(address.host, socket.AI_ADDRCONFIG), address.port, options)
    except socket.gaierror as error:
        if error.errno == socket.EAI_AGAIN:  # a second lookup would only double the timeout
            raise
    except OSError as error:
        if error.errno not in _NO_SUCH_ADDRESS:
            raise
    return bind_endpoints(await _resolve(address.host, 0), address.port, options)


def bind_blocking(address: TcpAddress, options: BindOptions) -> list[socket.socket]:
    """Return the listening sockets of ``address``, where ``[::]`` accepts IPv4 too. Raises :class:`OSError`."""
    if address.host == _ALL_ADDRESSES:  # glibc resolves it to loopback here, and such a server must not be exposed
        _log.warning("%s listens at most on loopback in this API. Use [::] for all addresses", address)
    if address.host == "::" and not socket.has_dualstack_ipv6():
        return bind_endpoints([_ANY_IPV4], address.port, options)
    try:
        endpoints = endpoints_of(socket.getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM))
    except socket.gaierror:
        endpoints = _built_in(address.host)
        if not endpoints:
            raise
    return bind_endpoints(endpoints, address.port, options, dual_stack=True)


async def _resolve(host: str, flags: int) -> list[Endpoint]:
    name = None if host == _ALL_ADDRESSES else host
    try:
        # With a socket type, uvloop drops the scope of a link-local address.
        found = await address_info(name, 0, flags=socket.AI_PASSIVE | flags)
    except socket.gaierror:
        if endpoints := _built_in(host):
            return endpoints
        raise
    return sorted(endpoints_of(found))


async def address_info(
    host: str | bytes | None, port: str | int, *, family: int = 0, kind: int = 0, flags: int = 0
) -> Sequence[Any]:
    """Return the result of ``getaddrinfo`` for an address to listen on, without the application's threads."""
    # The standard library has only IDNA 2003, which maps some names to other hosts than anyio does.
    if has_custom_resolver() or not (host is None or host.isascii()):
        return await anyio.getaddrinfo(host, port, family=family, type=kind, flags=flags)  # noqa: TID251
    name = host.encode() if isinstance(host, str) else host
    look_up = partial(socket.getaddrinfo, name, port, family, kind, 0)
    # Virtual time would not wait for a thread. But under gevent, a lookup on this one would switch greenlets.
    if _needs_no_name_server(name) and not has_own_executor.get():
        await anyio.lowlevel.checkpoint()
        return look_up(flags)
    return await look_up_apart(partial(look_up, flags))


def _needs_no_name_server(name: bytes | None) -> bool:
    """Return whether this is the wildcard, ``localhost`` (RFC 6761 §6.3) or an IP address."""
    if name is None or name.lower() == b"localhost":
        return True
    try:
        ip_address(name.decode())
    except ValueError:
        return False
    return True


def _built_in(host: str) -> list[Endpoint]:
    """Return loopback for ``localhost`` (RFC 6761 §6.3), which a minimal container's hosts file may lack."""
    if host.lower() != "localhost":
        return []
    endpoints = [_LOOPBACK_IPV4]
    if socket.has_ipv6:
        endpoints.append(Endpoint(socket.AF_INET6, "::1"))
    return endpoints


def endpoints_of(found: Iterable[Sequence[Any]]) -> list[Endpoint]:
    """Return the distinct endpoints in a result of the standard library's or anyio's ``getaddrinfo``."""
    endpoints = []
    for family, *_, address in found:
        if not isinstance(address[0], str):  # Python was built without this family
            continue
        host, _, zone = address[0].partition("%")
        scope = address[3] if len(address) == 4 else int(zone or 0)
        endpoints.append(Endpoint(family, host, scope))
    return list(dict.fromkeys(endpoints))


# --- the IPv6 wildcard ---


def is_ipv6_wildcard(address: Address) -> bool:
    """Return whether ``address`` is ``[::]`` without the scheme ``ipv6:``, and so may be meant for both families."""
    if not isinstance(address, TcpAddress) or isinstance(address.host, ExplicitIpv6):
        return False
    return address.literal and ip_address(address.host) == ip_address("::")


async def bind_ipv6_wildcard(port: int, options: BindOptions) -> list[socket.socket]:
    """Listen on ``[::]``, and on IPv4 only as far as the machine lacks IPv6. An IPv4 socket is first in the result."""
    # Without a family, glibc rejects the address only on an IPv4-only network. With the family, it requires an IPv6
    # address beside ::1.
    if not _can_bind_ipv6("::") or not await _resolves_ipv6_wildcard(socket.AF_UNSPEC):
        return bind_endpoints(_WILDCARDS, port, options)
    has_ipv6 = _can_bind_ipv6("::1") or await _resolves_ipv6_wildcard(socket.AF_INET6)
    if not has_ipv6 and _is_loopback_up() and not options.reuse_port:  # a shared port may be another server's
        # There is only IPv4 loopback. A network may still come up, whose IPv4 clients must not get in.
        with suppress(OSError):  # the program may have another server on that port
            return bind_endpoints([_LOOPBACK_IPV4, _ANY_IPV6], port, options)
    return bind_endpoints([_ANY_IPV6], port, options)


def _is_loopback_up() -> bool:
    with suppress(OSError), socket.socket(type=socket.SOCK_DGRAM) as probe:
        probe.connect((_LOOPBACK_IPV4.host, 1))  # only looks up the route
        return True
    return False


async def _resolves_ipv6_wildcard(family: int) -> bool:
    try:
        await address_info("::", 0, family=family, flags=socket.AI_PASSIVE | socket.AI_ADDRCONFIG)
    except socket.gaierror:
        return False
    return True


def _can_bind_ipv6(host: str) -> bool:
    if not socket.has_ipv6:
        return False
    try:
        with socket.socket(socket.AF_INET6) as probe:
            probe.bind((host, 0))
    except OSError as error:
        # Other errors, such as a lack of descriptors, are no reason to accept IPv4.
        return error.errno not in _NO_SUCH_ADDRESS
    return True


def ipv4_ports(targets: Iterable[str]) -> set[int]:
    """Return the ports of the IPv4 addresses among bound addresses."""
    addresses = [parse_address(target) for target in targets if target[:1].isdigit()]
    return {address.port for address in addresses if isinstance(address, TcpAddress)}


def warn_of_wildcard(target: str) -> None:
    """Log which family a lone ``[::]`` serves, given the address that it was bound to."""
    port = target.rpartition(":")[2]
    if ipv4_ports([target]):
        effect = f"accepts IPv4 clients on {target}, because this machine's network has no IPv6"
    else:
        effect = "accepts no IPv4 clients"
    _log.warning(
        "the listener on [::]:%s %s. Listen on *:%s for IPv4 and IPv6, or on ipv6:[::]:%s for IPv6 only",
        port,
        effect,
        port,
        port,
    )


# --- binding ---


def bind_endpoints(
    endpoints: Sequence[Endpoint], port: int, options: BindOptions, *, dual_stack: bool = False
) -> list[socket.socket]:
    """Listen on one port of each endpoint that this machine has. Raises :class:`OSError`, and leaves nothing open."""
    retries = _ATTEMPTS - 1 if port == 0 else 0
    for _ in range(retries):
        try:
            return _bind_once(endpoints, port, options, dual_stack)
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
    return _bind_once(endpoints, port, options, dual_stack)


def _bind_once(endpoints: Sequence[Endpoint], port: int, options: BindOptions, dual_stack: bool) -> list[socket.socket]:
    sockets: list[socket.socket] = []
    missing = OSError(errno.EAFNOSUPPORT, "the host has no address of a supported family")
    with ExitStack() as opened:
        for endpoint in endpoints:
            try:
                raw = opened.enter_context(_listening(endpoint, port, options, dual_stack))
            except OSError as error:
                if error.errno not in _NO_SUCH_ADDRESS:
                    raise
                missing = error
            else:
                sockets.append(raw)
                port = raw.getsockname()[1]
        opened.pop_all()
    if not sockets:
        raise missing
    return sockets


def _listening(endpoint: Endpoint, port: int, options: BindOptions, dual_stack: bool) -> socket.socket:
    raw = socket.socket(endpoint.family, socket.SOCK_STREAM)
    try:
        if options.reuse_address is None:
            # On Windows, SO_REUSEADDR would let another program take the port.
            raw.setsockopt(socket.SOL_SOCKET, getattr(socket, "SO_EXCLUSIVEADDRUSE", socket.SO_REUSEADDR), 1)
        elif options.reuse_address:
            raw.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if options.reuse_port:
            raw.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        if endpoint.family == socket.AF_INET6:
            raw.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, not dual_stack)
            raw.bind((endpoint.host, port, 0, endpoint.scope))
        else:
            raw.bind((endpoint.host, port))
        raw.listen(min(options.backlog, MAX_BACKLOG))
    except BaseException:
        raw.close()
        raise
    return raw
