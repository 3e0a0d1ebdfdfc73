"""Detects a leader whose disk has stopped while those of its followers work.

Such a leader still sends heartbeats, so no election starts, but it applies nothing and so answers no proposal. The
evidence is a commit index beyond its own stable index: the others form a majority and have stored what it has not. A
single node never sees that, and neither does a cluster whose disks have all stopped.

The leader waits for 5 s, an election timeout, or twice the time of its previous write, whichever is longest. A pause of
the process does not count.

In a test on virtual time, it also waits for ``proposal_timeout``. A pause of all nodes, as by a debugger, causes no
election.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit_net._transports.common.wal.stuck_writes import is_time_virtual

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._transports.common.feature_settings import RaftConfig

_MIN_TIMEOUT: Final = 5.0
"""Seconds. A healthy disk can take far longer than an election timeout for one sync."""


class DiskWatch:
    """Times a node's writes, of which one is in progress at most."""

    def __init__(self, clock: Callable[[], float], config: RaftConfig) -> None:
        self._clock = clock
        self._min_timeout = max(_MIN_TIMEOUT, config.election_timeout[1])
        if is_time_virtual():  # hours may pass during a healthy write, and the program's timeout allows for that
            self._min_timeout = max(self._min_timeout, config.proposal_timeout)
        self._timeout = self._min_timeout
        self._longest_gap = 2 * max(config.heartbeat_interval, config.tick)
        """Seconds between two checks that count. A leader checks at each heartbeat, so the rest was a pause."""
        self._started = 0.0
        self._checked = 0.0
        self._behind_since: float | None = None

    def start_write(self) -> None:
        """Record the start of a write."""
        self._started = self._clock()

    def end_write(self) -> None:
        """Record the end of that write. Where all disks are slow, the others may always be one write ahead."""
        self._timeout = max(self._min_timeout, 2 * (self._clock() - self._started))
        self._behind_since = None

    def overdue(self, *, is_behind: bool) -> float | None:
        """Return for how many seconds the current write has kept a leader behind its followers, if that is too long."""
        if not is_behind:
            self._behind_since = None
            return None
        now = self._clock()
        if self._behind_since is None:
            self._behind_since = now
        else:  # a pause of the process has stopped the writing thread too
            self._behind_since += max(0.0, now - self._checked - self._longest_gap)
        self._checked = now
        seconds = now - self._behind_since
        return seconds if seconds >= self._timeout else None
