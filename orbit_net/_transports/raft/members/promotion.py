"""The check that a learner is close enough to the leader to become a voter (thesis §4.2.1).

On a busy cluster with a long round trip, no member is ever within one batch of the leader. So the copying is divided
into rounds, each of which ends when the learner has stored all that the leader had at its start. The learner keeps pace
if a round is shorter than an election timeout, and at that rate the next one will be too.

Without new entries, a learner that has died is not behind. So it must also have responded since the check started, and
within the last election timeout.
"""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING

from orbit_net._base.aio.backend import current_backend

if TYPE_CHECKING:
    from orbit_net._transports.raft.core.raft import RaftCore


class PromotionCheck:
    """Follows the learner ``name`` from now on. ``limit`` is the seconds that a round may take."""

    def __init__(self, core: RaftCore, name: str, limit: float) -> None:
        self._core = core
        self._name = name
        self._limit = limit
        self._clock = current_backend().clock
        self._began = self._clock()
        self._first, self._last = 0, core.log.last_index  # the round copies the entries between these
        self._was_short = False
        self._response = self._latest_response()
        self._responded_at = -inf

    def _latest_response(self) -> tuple[int, int]:
        progress = self._core.progress.get(self._name)
        return (0, 0) if progress is None else (progress.acked, progress.match)

    def expect_response(self) -> None:
        """Disregard the responses so far."""
        self._response, self._responded_at = self._latest_response(), -inf

    def keeps_pace(self) -> bool:
        """Return whether commits would not wait for the learner. Call it after each turn, to time the rounds."""
        now = self._clock()
        if (response := self._latest_response()) != self._response:
            self._response, self._responded_at = response, now
        return self.has_copied() and now - self._responded_at < self._limit

    def has_copied(self) -> bool:
        """Return whether the learner's log is close enough to the leader's, whether or not it still responds."""
        core, now = self._core, self._clock()
        progress = core.progress.get(self._name)
        if progress is None or not progress.admitted:
            return False
        if progress.match >= self._last:
            seconds = now - self._began
            copied, left = progress.match - self._first, core.log.last_index - progress.match
            self._was_short = 0 < seconds < self._limit and left * seconds <= copied * self._limit
            self._began, self._first, self._last = now, progress.match, core.log.last_index
        return core.tracker.has_caught_up(self._name) or (self._was_short and now - self._began < self._limit)

    def is_ready(self) -> bool:
        """Return whether the learner keeps pace, and has also restored the snapshot that it was sent."""
        return self.keeps_pace() and self._core.progress[self._name].told
