"""Connection limits of a server. Sans-IO: the time is an argument."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass
from typing import TYPE_CHECKING

from orbit_net._base.log.rate_limit import OUTAGE, LogRateLimiter
from orbit_net._base.public import set_module
from orbit_net._base.validation import wholes

if TYPE_CHECKING:
    from collections.abc import Callable


@set_module("orbit_net.server")
@dataclass(frozen=True, slots=True)
class ConnectionLimits:
    """Limits on concurrent connections. Excess ones are closed right after accept (CVE-2023-4785).

    The default ``total`` stays below the usual 1,024 file descriptors of a process. ``per_peer`` counts connections
    from one IP address, so that one client cannot take them all; it does not apply to Unix sockets. Connections given
    to :meth:`Server.serve_stream` are not counted.
    """

    total: int = 1_000
    per_peer: int = 256

    def __post_init__(self) -> None:
        wholes(self, *self.__slots__)


class Admission:
    """Counts the connections of one server."""

    def __init__(self, limits: ConnectionLimits) -> None:
        self.open = 0
        self.refused = 0
        self.is_proxy: Callable[[str], bool] = lambda _: False
        """Whether an address is exempt from ``per_peer``."""
        self._limits = limits
        self._of_peer: Counter[str] = Counter()
        self._log_limiter = LogRateLimiter(OUTAGE)

    def enter(self, host: str | None) -> str | None:
        """Count a connection from ``host``, or return the reason for rejecting it."""
        if self.open >= self._limits.total:
            return f"the limit of {self.open} connections is reached"
        if host is not None:
            if self._of_peer[host] >= self._limits.per_peer and not self.is_proxy(host):
                return f"the limit of {self._of_peer[host]} connections from {host} is reached"
            self._of_peer[host] += 1
        self.open += 1
        return None

    def leave(self, host: str | None) -> None:
        """Stop counting an admitted connection that has closed."""
        self.open -= 1
        if host is not None:
            self._of_peer[host] -= 1
            # Otherwise the counter would keep every address that ever connected.
            if not self._of_peer[host]:
                del self._of_peer[host]

    def to_log(self, now: float) -> int:
        """Count a rejection. Return the number to log now, or 0 while the log is rate-limited."""
        self.refused += 1
        return self._log_limiter.count(now)

    def __repr__(self) -> str:
        return f"<Admission {self.open} open from {len(self._of_peer)} addresses, {self.refused} refused>"
