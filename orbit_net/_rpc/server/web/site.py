"""The state that all web requests of one server share, including the list of trusted proxies and the access log."""

from __future__ import annotations

import logging
from ipaddress import ip_address, ip_network
from typing import TYPE_CHECKING, Final

from orbit_net._rpc.server.web.cookies import escape
from orbit_net._rpc.server.web.exchange import is_host

if TYPE_CHECKING:
    from collections.abc import Mapping
    from ipaddress import IPv4Address, IPv6Address

    from grpclib.const import Handler

    from orbit_net._rpc.server.context import ServerContext
    from orbit_net._rpc.server.web.exchange import Exchange
    from orbit_net._rpc.server.web.settings import WebSettings

_log: Final = logging.getLogger("orbit_net.access")


class Site:
    """The server settings that requests share. The ``x-forwarded-`` headers count only from a trusted proxy."""

    def __init__(self, settings: WebSettings, context: ServerContext, handlers: Mapping[str, Handler]) -> None:
        self.settings = settings
        self.timers = context.timers
        self.stall = context.settings.patience.stall
        self.memory = context.memory
        self.handlers = handlers
        self._proxies = [ip_network(each) for each in settings.trusted_proxies]

    def trusts(self, host: str) -> bool:
        """Return whether an IP address is that of a trusted proxy."""
        address = _address(host) if self._proxies else None
        return address is not None and any(address in network for network in self._proxies)

    def _forwarded(self, exchange: Exchange, name: bytes) -> list[bytes]:
        return exchange.request.elements(name) if self.trusts(exchange.peer.host) else []

    def client(self, exchange: Exchange) -> str:
        """Return the nearest address that is not a trusted proxy's. A client can forge those before it."""
        host, hops = exchange.peer.host, self._forwarded(exchange, b"x-forwarded-for")
        while hops and self.trusts(host) and (address := _address(hops.pop().decode("latin-1"))) is not None:
            host = str(address)
        return host

    def scheme(self, exchange: Exchange) -> str:
        """Return the scheme that the client has used."""
        named = b"".join(self._forwarded(exchange, b"x-forwarded-proto")[-1:]).lower()
        return named.decode() if named in (b"http", b"https") else exchange.scheme

    def host(self, exchange: Exchange) -> str:
        """Return the host and port that the client has addressed."""
        named = b"".join(self._forwarded(exchange, b"x-forwarded-host")[-1:])
        return named.decode() if named and is_host(named) else exchange.request.host

    def begin(self, exchange: Exchange) -> None:
        """Attach a new exchange."""
        exchange.site = self
        if self.settings.access_log:
            exchange.began = self.timers.now()

    def log(self, exchange: Exchange, code: str) -> None:
        """Log a request that has ended with the gRPC status ``code``. Queries and headers may hold secrets."""
        request = exchange.request
        path = request.path.partition("#")[0][:512] if request.path.startswith("/") else "-"
        values = {
            "client": self.client(exchange) or "-",
            "http_method": escape(request.method[:32]).replace(" ", "%20") or "-",
            "path": exchange.root + escape(path.encode("latin-1")).replace(" ", "%20"),
            "http_status": exchange.sent_status or 499,
            "code": code,
            "bytes": exchange.sent_bytes,
            "duration_ms": 1_000 * (self.timers.now() - exchange.began),
        }
        _log.info("%s %s %s %d %s, %d bytes in %.1f ms", *values.values(), extra=values)


def _address(text: str) -> IPv4Address | IPv6Address | None:
    """Parse an IP address, which some proxies write with a port."""
    bare = text.partition(":")[0] if text.count(":") == 1 else text.removeprefix("[").partition("]")[0]
    try:
        address = ip_address(bare.partition("%")[0])
    except ValueError:
        return None
    return getattr(address, "ipv4_mapped", None) or address
