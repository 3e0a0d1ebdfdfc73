"""The members as their leader sees them: whose word counts, and what a majority agrees on."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._cluster.raft.core import quorum
from orbit_net._cluster.raft.core.progress import Replication
from orbit_net._cluster.raft.core.quorum import Verdict

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit_net._cluster.raft.core.config import CoreConfig
    from orbit_net._cluster.raft.core.log import RaftLog
    from orbit_net._cluster.raft.core.messages import AppendEntriesResponse
    from orbit_net._cluster.raft.core.progress import Progress
    from orbit_net._cluster.raft.core.promises import Promises
    from orbit_net._cluster.raft.core.refusals import Refusals


class Electorate:
    """What the leader ``node`` knows in its reign, which begins with the next entry of ``log``. Pure, as all here."""

    __slots__ = ("_config", "_log", "_node", "_progress", "_promises", "_refusals", "start")

    def __init__(
        self,
        node: str,
        log: RaftLog,
        progress: Mapping[str, Progress],
        promises: Promises,
        refusals: Refusals,
        config: CoreConfig,
    ) -> None:
        self._node = node
        self.start = log.last_index + 1
        """The first entry of its own."""
        self._log = log
        self._progress = progress
        self._promises = promises
        self._refusals = refusals
        self._config = config

    # --- majorities ------------------------------------------------------------------------------

    def stored(self) -> int:
        """Return the last index that a majority has on its disks."""
        matches = {peer: progress.match for peer, progress in self._progress.items() if progress.admitted}
        # The leader writes while the others do (thesis §10.2.1): its own copy counts when it is on its disk.
        matches[self._node] = self._log.stable
        return quorum.agreed(self._log.membership, matches)

    def answered(self, latest: int) -> int:
        """Return the last round of heartbeats that a majority has answered; the leader itself has the ``latest``."""
        answered = {peer: progress.acked for peer, progress in self._progress.items() if progress.admitted}
        answered[self._node] = latest
        return quorum.agreed(self._log.membership, answered)

    def is_heard(self) -> bool:
        """Whether a majority has answered since this was asked last (thesis §6.2)."""
        heard = {peer for peer, progress in self._progress.items() if progress.active}
        for progress in self._progress.values():
            progress.active = False
        return self._agree(heard)

    def _agree(self, members: set[str]) -> bool:
        """Whether ``members`` and the leader are enough to decide, though some of them may be newcomers."""
        votes = dict.fromkeys(members | {self._node}, True)
        counted = self._promises.weigh(votes, self._log.voters)
        return quorum.verdict(self._log.membership, counted) is Verdict.WON

    # --- newcomers -------------------------------------------------------------------------------

    def hear(self, response: AppendEntriesResponse) -> bool:
        """Take note of which log a member has, and whether its word counts.

        Returns False for an answer that is late, or about entries that there are not.
        """
        progress = self._progress[response.sender]
        last = self._log.last_index
        if response.match > last:
            self._refusals.add(response.sender, f"has {response.match} entries, and its leader has {last}")
            return False
        if progress.told and response.log_id == progress.log_id and not response.newcomer:
            return True  # as nearly always: nothing is new about it
        if not progress.identify(response.log_id, last + 1, newcomer=response.newcomer):
            return False
        # Where this leader is the first of all, nobody else can have heard a promise of a log that is new to it.
        if not response.newcomer or (self.start == 1 and not progress.gone):
            progress.admit(told=not response.newcomer)
        self._promises.update(response.sender, newcomer=not progress.admitted)
        return True

    def admit_newcomers(self) -> bool:
        """Count the word of those who have caught up; return whether another entry is needed to find out.

        B and N have committed an entry that A lacks, and N loses its disk: with its vote, A would be elected. Or N has
        promised its vote to A, and forgets that it must not follow this leader any more. So there has to be an entry
        that was appended after the new log was heard, that a majority without N has, and N too. Whoever lacks it is not
        elected: those refuse, and so does N. And whoever has it lacks nothing that N may have forgotten.
        """
        for peer in self._promises.newcomers:
            progress = self._progress.get(peer)
            if progress is None:
                self._promises.update(peer, newcomer=False)
                continue
            if progress.proof > self._log.last_index:
                return True
            holders = {other for other, one in self._progress.items() if one.match >= progress.proof}
            if peer in holders and self._log.stable >= progress.proof and self._agree(holders):
                progress.admit(told=False)
                self._promises.update(peer, newcomer=False)
        return False

    # --- changes of the members ------------------------------------------------------------------

    @property
    def obstacle(self) -> str | None:
        """Why the members must not change now, or None (thesis §4.1 and its erratum)."""
        log = self._log
        if log.commit < self.start:
            return "nothing of this term is committed yet"
        pending = log.membership_index > log.commit or log.membership.joint
        return "the last change of the members is not committed yet" if pending else None

    def has_caught_up(self, peer: str) -> bool:
        """Whether a member has about everything that the leader has, and its word counts."""
        progress = self._progress.get(peer)
        if progress is None or not progress.admitted or progress.state is not Replication.REPLICATE:
            return False
        return progress.match + self._config.max_entries >= self._log.last_index
