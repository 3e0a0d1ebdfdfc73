"""Keeps Raft nodes with empty logs from bootstrapping a second cluster beside an existing one."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Set

    from orbit_net._cluster.raft.core.config import CoreConfig


_SILENT_TIMEOUTS: Final = 20
"""Shortest election timeouts after which a peer that does not respond counts as unreachable."""


class Bootstrap:
    """Tracks, for a node with an empty log, whether one of its peers has a log.

    A majority of empty nodes looks like a new cluster, but two of three nodes may have lost their disks while the third
    has every entry. So the first election waits for all peers that can be reached, and does not take place if one of
    them has a log. A peer that is down cannot be asked: a new cluster starts with a majority.
    """

    def __init__(self, config: CoreConfig) -> None:
        self.with_log: frozenset[str] = frozenset()
        """The peers whose latest message showed a log."""
        self._timeout = _SILENT_TIMEOUTS * config.election_ticks
        self._clock = 0
        self._waiting: dict[str, int] = {}  # peer: the tick of its oldest request without a response

    def tick(self) -> None:
        """Advance the clock by one tick."""
        self._clock += 1

    def expect(self, peers: Set[str]) -> None:
        """Record that ``peers`` were sent a pre-vote request."""
        self._waiting = {peer: self._waiting.get(peer, self._clock) for peer in peers}

    def record(self, peer: str, *, has_log: bool) -> None:
        """Record whether a peer has a log. The peer is alive, so its silence is counted from now."""
        if peer in self._waiting:
            self._waiting[peer] = self._clock
        if has_log is not (peer in self.with_log):
            self.with_log = self.with_log | {peer} if has_log else self.with_log - {peer}

    def settle(self, peer: str) -> None:
        """Stop waiting for a peer that has responded or is unreachable."""
        self._waiting.pop(peer, None)

    @property
    def waiting(self) -> bool:
        """Whether a peer may still respond."""
        return any(self._clock - since < self._timeout for since in self._waiting.values())
