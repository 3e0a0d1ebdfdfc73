"""Who was refused, and why: counted always, and told to the log now and then."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

import anyio

from orbit_net._base.log.rate_limit import KeyedLogRateLimiter

if TYPE_CHECKING:
    from orbit_net.net import Peer


_log = logging.getLogger("orbit_net.security")


class RefusalLog:
    """Tells the log of each host once a minute, for strangers come as often as they like; ``count`` has them all."""

    def __init__(self) -> None:
        self.count = 0
        self._hosts = KeyedLogRateLimiter()

    def note(self, peer: Peer, reason: str) -> None:
        """Take note of a refusal."""
        self.count += 1
        host = peer.host
        count = self._hosts.count(host, anyio.current_time())
        if count:
            extra = {"peer": host, "refused": count}
            _log.warning("%s was refused %d times, the last time because %s", peer, count, reason, extra=extra)

    def __repr__(self) -> str:
        return f"<RefusalLog, {self.count} refused>"
