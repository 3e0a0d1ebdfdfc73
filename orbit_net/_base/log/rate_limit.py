"""How often the log is told of what happens again and again."""

from __future__ import annotations

import logging
import math
from typing import TYPE_CHECKING, Final, Self

if TYPE_CHECKING:
    from collections.abc import Hashable


OUTAGE: Final = 60.0
"""Seconds between two warnings about one peer: a node that is away for an hour is 60 lines, and not 3,600."""

PASSING: Final = 2.0
"""Seconds without a connection that are no warning yet: nodes of a cluster start and end one after the other."""


_REMEMBERED: Final = 1_024
"""Peers of which it is known when the log was told of them last."""


class LogRateLimiter:
    """Lets through one line in ``interval`` seconds, and counts what comes between. Pure.

    The first one waits until it has gone on for ``patience`` seconds: what is over by then was nothing.
    """

    __slots__ = ("_interval", "_patience", "_since", "_told_at", "_untold")

    def __init__(self, interval: float, *, patience: float = 0.0) -> None:
        self._interval = interval
        self._patience = patience
        self._told_at = -math.inf
        self._since = math.inf
        self._untold = 0

    @classmethod
    def for_connections(cls) -> Self:
        """Return the gate of what connects again and again until its peer is back."""
        return cls(OUTAGE, patience=PASSING)

    def count(self, now: float) -> int:
        """Count an event; return how many there were since the last line if another one is due, or 0."""
        self._untold += 1
        self._since = min(self._since, now)
        if now - self._told_at < self._interval or now - self._since < self._patience:
            return 0
        self._told_at = now
        count, self._untold = self._untold, 0
        return count

    def level(self, now: float, level: int = logging.WARNING) -> int:
        """Count an event; return ``level`` if a line is due, and DEBUG for what comes between."""
        return level if self.count(now) else logging.DEBUG

    def reset(self) -> None:
        """Begin anew: what went on and on has ended."""
        self._told_at, self._since, self._untold = -math.inf, math.inf, 0

    def __repr__(self) -> str:
        return f"<LogGate every {self._interval:g} s, {self._untold} untold>"


class KeyedLogRateLimiter:
    """A :class:`LogRateLimiter` for each of many peers: for those that were heard of last, so that strangers fill no
    memory.

    It is true while it knows of a failure. Pure.
    """

    __slots__ = ("_gates", "_interval")

    def __init__(self, interval: float = OUTAGE) -> None:
        self._interval = interval
        self._gates: dict[Hashable, LogRateLimiter] = {}

    def count(self, peer: Hashable, now: float) -> int:
        """Do what :meth:`LogRateLimiter.count` does, for a peer."""
        return self._of(peer).count(now)

    def level(self, peer: Hashable, now: float, level: int = logging.WARNING) -> int:
        """Do what :meth:`LogRateLimiter.level` does, for a peer."""
        return self._of(peer).level(now, level)

    def _of(self, peer: Hashable) -> LogRateLimiter:
        known = self._gates.pop(peer, None)  # and put back as the newest
        gate = self._gates[peer] = LogRateLimiter(self._interval) if known is None else known
        if len(self._gates) > _REMEMBERED:
            del self._gates[next(iter(self._gates))]
        return gate

    def reset(self, peer: Hashable) -> None:
        """Begin anew with a peer: it is back."""
        self._gates.pop(peer, None)

    def __len__(self) -> int:
        return len(self._gates)

    def __repr__(self) -> str:
        return f"<LogGates of {len(self._gates)} peers, every {self._interval:g} s>"
