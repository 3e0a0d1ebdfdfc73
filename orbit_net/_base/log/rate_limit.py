"""Rate limiting of repeated log messages. Sans-IO: the time is an argument."""

from __future__ import annotations

import logging
import math
from typing import TYPE_CHECKING, Final, Self

from orbit_net._base.lru import BoundedDict

if TYPE_CHECKING:
    from collections.abc import Hashable


OUTAGE: Final = 60.0
"""Seconds between warnings about one peer, so that an outage of an hour logs 60 lines."""

PASSING: Final = 2.0
"""Seconds of connection failures before the first warning: the nodes of a cluster do not start simultaneously."""


_MAX_PEERS: Final = 1_024
"""The number of peers that a keyed limiter tracks."""


class LogRateLimiter:
    """Allows one log line per ``interval`` seconds, and counts the suppressed events.

    The first line is delayed until events have continued for ``patience`` seconds.
    """

    __slots__ = ("_interval", "_logged_at", "_patience", "_since", "_suppressed")

    def __init__(self, interval: float, *, patience: float = 0.0) -> None:
        self._interval = interval
        self._patience = patience
        self._logged_at = -math.inf
        self._since = math.inf
        self._suppressed = 0

    @classmethod
    def for_connections(cls) -> Self:
        """Return a limiter for the failures of a reconnect loop."""
        return cls(OUTAGE, patience=PASSING)

    def count(self, now: float) -> int:
        """Count an event. Return the number of events since the last line if a line is due, else 0."""
        self._suppressed += 1
        self._since = min(self._since, now)
        if now - self._logged_at < self._interval or now - self._since < self._patience:
            return 0
        self._logged_at = now
        count, self._suppressed = self._suppressed, 0
        return count

    def level(self, now: float, level: int = logging.WARNING) -> int:
        """Count an event. Return ``level`` if a line is due, else DEBUG."""
        return level if self.count(now) else logging.DEBUG

    def reset(self) -> None:
        """Reset the limiter after the condition has cleared."""
        self._logged_at, self._since, self._suppressed = -math.inf, math.inf, 0

    def __repr__(self) -> str:
        return f"<LogRateLimiter every {self._interval:g} s, {self._suppressed} suppressed>"


class KeyedLogRateLimiter:
    """One :class:`LogRateLimiter` per peer, LRU-bounded so that many peers cannot exhaust memory. False if empty."""

    __slots__ = ("_interval", "_limiters")

    def __init__(self, interval: float = OUTAGE) -> None:
        self._interval = interval
        self._limiters: BoundedDict[Hashable, LogRateLimiter] = BoundedDict(_MAX_PEERS)

    def count(self, peer: Hashable, now: float) -> int:
        """Count an event of ``peer``; see :meth:`LogRateLimiter.count`."""
        return self._of(peer).count(now)

    def level(self, peer: Hashable, now: float, level: int = logging.WARNING) -> int:
        """Count an event of ``peer``; see :meth:`LogRateLimiter.level`."""
        return self._of(peer).level(now, level)

    def _of(self, peer: Hashable) -> LogRateLimiter:
        limiter = self._limiters[peer] = self._limiters.get(peer) or LogRateLimiter(self._interval)  # refreshes it
        return limiter

    def reset(self, peer: Hashable) -> None:
        """Reset the limiter of a peer that has recovered."""
        self._limiters.pop(peer, None)

    def __len__(self) -> int:
        return len(self._limiters)

    def __repr__(self) -> str:
        return f"<KeyedLogRateLimiter of {len(self._limiters)} peers, every {self._interval:g} s>"
