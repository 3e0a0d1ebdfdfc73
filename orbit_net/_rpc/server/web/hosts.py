"""The check of the ``Host`` header, against DNS rebinding.

A foreign page can point its own name at a private address. The browser then takes that server for the page's origin,
and applies no CORS rule. Only ``Host`` shows the foreign name. IP addresses and ``localhost`` cannot be rebound.

Without ``allowed_hosts``, a request is suspect if a page of the server's own origin sends it in plaintext, by a DNS
name and without a proxy. From loopback it is rejected: a browser on this machine can use ``localhost``. From another
machine that name may be the server's real one, so it is served with a warning.
"""

from __future__ import annotations

import logging
import re
from typing import TYPE_CHECKING, Final

from orbit_net._rpc.transport.security.tls import host_of
from orbit_net._rpc.transport.sockets.address import is_loopback

if TYPE_CHECKING:
    from orbit_net._rpc.server.web.exchange import Exchange

_log: Final = logging.getLogger("orbit_net.server")

_FIXED: Final = re.compile(r"[\d.]+|[0-9a-f]*:[0-9a-f:.]+|(.+\.)?localhost")


class HostCheck:
    """Compares requests with ``WebSettings.allowed_hosts``. Without any, it rejects suspect local ones."""

    def __init__(self, allowed: tuple[str, ...], *, has_interceptors: bool) -> None:
        self._names = frozenset(allowed)
        self._suffixes = tuple(name[1:] for name in allowed if name.startswith("*"))
        # A rebound page has none of the user's credentials, so an interceptor may already keep it out.
        self.is_needed = bool(allowed) or not has_interceptors
        self._has_warned = False

    def admits(self, exchange: Exchange) -> bool:
        """Return whether a request may be served. ``x-forwarded-host`` does not count, since a page can set it."""
        request = exchange.request
        if not self._names and request.get(b"origin") is None:
            return True
        name = host_of(request.host).lower()
        if not request.get(b"host") or _FIXED.fullmatch(name):
            return True
        if self._names:
            return name in self._names or name.endswith(self._suffixes)
        peer = exchange.peer.host
        is_direct = not exchange.site.trusts(peer) and request.get(b"x-forwarded-for") is None
        if not is_direct or exchange.scheme != "http" or request.get(b"origin") != f"http://{request.host}".encode():
            return True
        if is_loopback(peer):
            return False
        if not self._has_warned:
            self._has_warned = True
            _log.warning(
                "a web page has called this plaintext server as %r, and any site could do so by DNS rebinding: "
                "list the server's names in WebSettings.allowed_hosts",
                name,
            )
        return True
