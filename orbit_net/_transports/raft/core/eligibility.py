"""Excludes from Raft quorums the members that persist no log, or that started empty and have not caught up.

For example, while one of five voters is catching up, a majority is still three, and all three must come from the other
four. If every voter responds, the cluster makes progress however many are catching up. The nodes of a new cluster start
empty, and catch up in the same way.
"""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING

from orbit_net._transports.raft.core import quorum
from orbit_net.errors import ProposalDropped

if TYPE_CHECKING:
    from collections.abc import Mapping, Set

    from orbit_net._transports.raft.core.membership import Membership
    from orbit_net._transports.raft.core.messages import (
        AppendEntriesRequest,
        AppendEntriesResponse,
        VoteRequest,
        VoteResponse,
    )


class QuorumEligibility:
    """Tracks the members whose votes and acknowledgements do not count towards a quorum.

    Raft's safety relies on each member durably keeping the entries it acknowledged (§5.3) and its one vote per term
    (§5.2). Two kinds of member do not:

    - A *logless* member. Orbit-RS acknowledges every entry, stores none, and may vote twice in a term. A message
      without ``keeps_log`` counts only if its sender is in ``trusted``. Otherwise the sender is treated as a voter that
      never responds.
    - A *newcomer*: a member that started with an empty log, so it is either new or has lost its disk, and with it
      entries that it helped to commit. It flags itself, and counts only after the leader has admitted it
      (:meth:`ProgressTracker.admit_newcomers`).
    """

    __slots__ = ("_trusted", "interruptions", "logless", "newcomers")

    def __init__(self, trusted: Set[str]) -> None:
        self._trusted = trusted
        self.logless: frozenset[str] = frozenset()
        """Members whose last response or vote request lacked ``keeps_log``."""
        self.newcomers: frozenset[str] = frozenset()
        """Members that have flagged themselves as newcomers and are not admitted yet."""
        self.interruptions: Counter[str] = Counter()
        """For each logless member: how many of this node's elections its higher terms have ended."""

    @property
    def discounted(self) -> frozenset[str]:
        """All members that do not count towards a quorum."""
        return self.logless | self.newcomers

    def update(self, member: str, *, newcomer: bool) -> None:
        """Record whether a member is a newcomer that is not admitted yet."""
        if newcomer is not (member in self.newcomers):
            self.newcomers = self.newcomers | {member} if newcomer else self.newcomers - {member}

    def counts(self, message: VoteRequest | VoteResponse | AppendEntriesRequest | AppendEntriesResponse) -> bool:
        """Return whether the sender of ``message`` persists its log, and record that."""
        sender = message.sender
        keeps = message.keeps_log or sender in self._trusted
        # Replace the set only on a change: the driver detects changes by identity.
        if keeps is (sender in self.logless):
            self.logless = self.logless - {sender} if keeps else self.logless | {sender}
        return keeps

    def weigh(self, votes: Mapping[str, bool], voters: Set[str]) -> Mapping[str, bool]:
        """Return the votes that count. A newcomer's vote counts only if all ``voters`` with a log grant theirs.

        A unanimous vote is safe to accept, because no voter has a better log. ``candidacy`` covers later voters. A
        logless voter has helped to commit nothing, so it is not awaited. The others must still be a majority of all.
        """
        if not self.newcomers or all(votes.get(voter) or voter in self.logless for voter in voters):
            return votes
        return {voter: granted for voter, granted in votes.items() if not granted or voter not in self.newcomers}

    def possible(self, membership: Membership) -> bool:
        """Return whether the members that persist a log can form a majority."""
        return not self.logless or quorum.majority_active(membership, membership.members - self.logless)

    def require(self, membership: Membership, leader: str | None) -> None:
        """Raise :class:`ProposalDropped` if logless members make it impossible to commit."""
        if not self.possible(membership):
            names = ", ".join(sorted(self.logless & membership.members))
            raise ProposalDropped(
                f"Raft cannot commit: no majority of the members persists a log; members without one: {names}"
            )
        if leader in self.logless:
            raise ProposalDropped(f"Raft cannot commit: the leader {leader} persists no log")
