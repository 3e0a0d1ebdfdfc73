"""How long a node has not heard a leader, and what it owes to the last one that it heard."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from random import Random

    from orbit_net._cluster.raft.core.config import CoreConfig


_CANDIDACY: Final = 2
"""Answers that a candidate needs time for, one after the other: to its pre-vote, and to its vote."""
_FORGETTING: Final = 0.9
_MOST: Final = 20.0
"""How much longer than they were set timeouts may become. A node that was asked and stood still answers an hour later:
that is no reason to be without a leader for three."""
_FORSAKEN: Final = 20
"""Shortest election timeouts without a leader: even slow disks and links have one again by then."""


class ElectionTimer:
    """Counts ticks since the leader was heard, a vote was granted, or the leader looked for its majority (§5.2).

    Timeouts suit the network and the disks they were set for. Where an answer to a candidate takes longer, nobody would
    ever be elected: each candidacy ends before the votes are there. So what answers took stretches the timeouts.
    """

    def __init__(self, config: CoreConfig, random: Random) -> None:
        self.elapsed = 0
        self._config = config
        self._random = random
        self._clock = 0
        self._led = 0  # when there was a leader last
        # A vote refused before the crash must stay refused: a lease may still count on it.
        self._leased_until = config.election_ticks if config.lease_reads else 0
        self._slowest = 0.0  # ticks that an answer took, of late
        self._timeout = self._draw()

    def _draw(self) -> int:
        config = self._config
        return round(self._stretch * (config.election_ticks + self._random.randrange(config.election_spread)))

    @property
    def _stretch(self) -> float:
        return min(_MOST, max(1.0, _CANDIDACY * self._slowest / self._config.election_ticks))

    def stamp(self) -> int:
        """Return what a candidate writes on its question, and gets back with the answer."""
        return self._clock + 1

    def measure(self, stamp: int) -> None:
        """Learn from an answer, however late it is. 0 is one that does not say."""
        if 0 < stamp <= self._clock + 1:
            self._slowest = max(self._clock + 1.0 - stamp, _FORGETTING * self._slowest)

    def tick(self, *, leads: bool) -> None:
        """Let one unit of time pass; ``leads`` tells whether this node is the leader."""
        self._clock += 1
        self.elapsed += 1
        if leads:
            self._led = self._clock

    def restart(self) -> None:
        """Begin to wait anew, for another random time: who stood together now will hardly do so again."""
        self.elapsed = 0
        self._timeout = self._draw()

    def hear_leader(self) -> None:
        """Begin to wait anew, and remember that the leader may count on this node for a while."""
        self.elapsed = 0
        self._led = self._clock
        if self._config.lease_reads:
            self._leased_until = self._clock + self._config.election_ticks

    @property
    def expired(self) -> bool:
        """Whether it is time to stand for election."""
        return self.elapsed >= self._timeout

    @property
    def leased(self) -> bool:
        """Whether a leader may answer reads because this node votes for nobody else (thesis §6.4.1)."""
        return self._clock < self._leased_until

    @property
    def silent(self) -> bool:
        """Whether a leader that was heard by nobody since has had time for it."""
        return self.elapsed >= self._stretch * self._config.election_ticks

    @property
    def forsaken(self) -> bool:
        """Whether there has been no leader for so long that something has to change."""
        return self._clock - self._led >= _FORSAKEN * self._config.election_ticks

    @property
    def recent(self) -> bool:
        """Whether the shortest election timeout has not passed yet."""
        return self.elapsed < self._config.election_ticks
