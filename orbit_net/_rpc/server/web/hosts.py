"""The check of the ``Host`` header, against DNS rebinding.

A foreign page can point its own name at a private address. The browser then takes that server for the page's origin,
and applies no CORS rule. Only ``Host`` shows the foreign name. IP addresses and ``localhost`` cannot be rebound.
"""

from __future__ import annotations

import logging
import re
from typing import TYPE_CHECKING, Final

from orbit_net._rpc.transport.security.tls import host_of

if TYPE_CHECKING:
    from orbit_net._rpc.server.web.exchange import Exchange

_log: Final = logging.getLogger("orbit_net.server")

_FIXED: Final = re.compile(r"[\d.]+|[0-9a-f]*:[0-9a-f:.]+|(.+\.)?localhost")


class HostCheck:
    """Compares requests with ``WebSettings.allowed_hosts``. Without any, it admits all, and warns of a suspect one."""

    def __init__(self, allowed: tuple[str, ...], *, has_interceptors: bool) -> None:
        self._names = frozenset(allowed)
        self._suffixes = tuple(name[1:] for name in allowed if name.startswith("*"))
        # A rebound page has none of the user's credentials, so an interceptor may already keep it out.
        self.is_needed = bool(allowed) or not has_interceptors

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
        if is_direct and exchange.scheme == "http" and request.get(b"origin") == f"http://{request.host}".encode():
            self.is_needed = False
            _log.warning(
                "a web page has called this plaintext server as %r, and any site could do so by DNS rebinding: "
                "list the server's names in WebSettings.allowed_hosts",
                name,
            )
        return True
