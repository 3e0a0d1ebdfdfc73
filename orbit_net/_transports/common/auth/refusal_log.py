"""Counts the requests that fail a cluster node's authentication or authorization, and logs them at a limited rate."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

import anyio

from orbit_net._base.log.rate_limit import KeyedLogRateLimiter

if TYPE_CHECKING:
    from orbit_net.net import Peer


_log = logging.getLogger("orbit_net.security")


class RefusalLog:
    """Counts all rejections in ``count``, and logs them at most once a minute per host."""

    def __init__(self) -> None:
        self.count = 0
        self._hosts = KeyedLogRateLimiter()

    def note(self, peer: Peer, reason: str) -> None:
        """Record a rejection."""
        self.count += 1
        host = peer.host
        count = self._hosts.count(host, anyio.current_time())
        if count:
            extra = {"peer": host, "refused": count}
            _log.warning("rejected %d requests from %s; the latest reason: %s", count, peer, reason, extra=extra)

    def __repr__(self) -> str:
        return f"<RefusalLog, {self.count} refused>"
