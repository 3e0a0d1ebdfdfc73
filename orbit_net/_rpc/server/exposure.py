"""The rule for a cluster's services that have no security, on an address that other machines can reach.

Such a service has a text ``exposed``, which says what it lets unauthenticated peers do. The server logs that text. If
the service also sets ``_needs_security``, the server does not serve it there, unless it is declared insecure. An
address that requires client certificates has no unauthenticated peers.
"""

from __future__ import annotations

import logging
import socket
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from orbit_net._base.aio.threads import look_up_apart
from orbit_net._rpc.transport.sockets.address import TcpAddress, is_loopback, parse_address
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Sequence

_log: Final = logging.getLogger("orbit_net.server")


class Exposure:
    """The unsecured services of one server, and its *public* addresses: those that admit any peer of any machine."""

    def __init__(self, services: Collection[Any], *, insecure: bool) -> None:
        self._insecure = insecure
        self._exposed = _texts(services)
        self._forbidden = self._forbidden_among(services)
        self._public: list[str] = []

    def _forbidden_among(self, services: Iterable[Any]) -> list[str]:
        if self._insecure:
            return []
        return _texts(service for service in services if getattr(type(service), "_needs_security", False))

    def add_service(self, service: Any) -> None:
        """Record a service. Raises :class:`ConfigurationError` if a public address must not serve it."""
        exposed, forbidden = _texts([service]), self._forbidden_among([service])
        if forbidden and self._public:
            raise _rejection(forbidden, " and ".join(self._public))
        self._exposed += exposed
        self._forbidden += forbidden
        _warn(exposed, self._public)

    async def check(self, address: str, sockets: Collection[socket.socket] | None) -> None:
        """Raise :class:`ConfigurationError` if the services must not listen on an address, or on its ``sockets``."""
        if not self._forbidden:
            return
        addresses = [address] if sockets is None else _addresses_of(sockets)
        for one in addresses:
            if not await is_local(one):
                raise _rejection(self._forbidden, one)

    def add_targets(self, targets: Iterable[str]) -> None:
        """Record bound addresses that admit clients without a certificate."""
        public = [target for target in targets if is_reachable(target)]
        self._public += public
        _warn(self._exposed, public)


def _texts(services: Iterable[Any]) -> list[str]:
    return [text for service in services if isinstance(text := getattr(service, "exposed", None), str)]


def _addresses_of(sockets: Iterable[socket.socket]) -> list[str]:
    names = (one.getsockname() for one in sockets)
    return [str(TcpAddress(*name[:2])) for name in names if isinstance(name, tuple)]


def _rejection(exposed: Sequence[str], address: str) -> ConfigurationError:
    return ConfigurationError(
        f"cannot serve cluster services without security on {address}, where any peer could act as a node "
        f"({'; '.join(exposed)}): give each part security=ClusterSecurity(...), or require client certificates. On a "
        "network that only trusted hosts can reach, you may instead pass insecure=True to orbit_net.server.Server, "
        "RaftMember.server() or start_raft_server()"
    )


def _warn(exposed: Sequence[str], public: Sequence[str]) -> None:
    if exposed and public:
        _log.warning(
            "unauthenticated cluster services on %s: any peer can act as a node (%s). Configure ClusterSecurity",
            " and ".join(public),
            "; ".join(exposed),
            extra={"addresses": list(public), "exposed": list(exposed)},
        )


def is_reachable(target: str) -> bool:
    """Return whether other machines may be able to connect to an address. No name is resolved."""
    address = parse_address(target)
    return isinstance(address, TcpAddress) and address.host != "localhost" and not is_loopback(address.host)


async def is_local(listen: str) -> bool:
    """Return whether only this machine could connect to the address ``listen``, whose host may be a name."""
    address = parse_address(listen)
    if not isinstance(address, TcpAddress) or not is_reachable(listen):
        return True
    if address.literal or address.host == "*":
        return False
    try:
        found = await look_up_apart(partial(socket.getaddrinfo, address.host, address.port, type=socket.SOCK_STREAM))
    except (OSError, UnicodeError):  # it may resolve to any address a moment later
        return False
    return all(is_loopback(str(entry[4][0])) for entry in found)
