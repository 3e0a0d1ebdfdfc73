"""The rule that a node without security listens only on loopback, unless it is declared insecure."""

from __future__ import annotations

import socket
from functools import partial

from orbit_net._base.aio.threads import look_up_apart
from orbit_net._rpc.transport.sockets.address import TcpAddress, is_loopback, parse_address
from orbit_net._transports.common.auth.cluster_security import ClusterSecurity, authenticates_nodes
from orbit_net.errors import ConfigurationError


def is_secured(security: ClusterSecurity | None) -> bool:
    """Return whether there are security settings, and any of them protects a node from other machines."""
    if security is None:
        return False
    return authenticates_nodes(security) or security.tls is not None or security.authorize is not None


async def require_loopback(listen: str, *, secure: str, declare: str) -> None:
    """Raise :class:`ConfigurationError` if other machines could connect to the address ``listen``.

    ``secure`` and ``declare`` are the two remedies, in the terms of the node's own settings.
    """
    address = parse_address(listen)
    if isinstance(address, TcpAddress) and not await _is_local(address):
        raise ConfigurationError(
            f"a node without security does not listen on {listen}, where any host could act as a node and change its "
            f"data: {secure}. On a network that only trusted hosts can reach, you may instead {declare}"
        )


async def _is_local(address: TcpAddress) -> bool:
    if address.literal or address.host == "*":
        return is_loopback(address.host)
    if address.host == "localhost":
        return True
    try:
        found = await look_up_apart(partial(socket.getaddrinfo, address.host, address.port, type=socket.SOCK_STREAM))
    except (OSError, UnicodeError):  # it may resolve to any address a moment later
        return False
    return all(is_loopback(str(entry[4][0])) for entry in found)
