"""Whose word counts: a vote and an acknowledgement are promises, and only a node that keeps a log can give them."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._cluster.raft.core import quorum
from orbit_net.errors import ProposalDropped

if TYPE_CHECKING:
    from collections.abc import Mapping, Set

    from orbit_net._cluster.raft.core.membership import Membership
    from orbit_net._cluster.raft.core.messages import (
        AppendEntriesRequest,
        AppendEntriesResponse,
        VoteRequest,
        VoteResponse,
    )


class QuorumEligibility:
    """Tells promises from mere answers, and remembers who gives none.

    A majority proves something because each of its members keeps what it said: the entry (§5.3), and the one vote of a
    term (§5.2). Two kinds of members do not:

    - A node of Orbit-RS says yes to every entry, stores none, and votes twice in a term. Each message of a node that
      keeps its log says so by ``keeps_log``; one that does not counts only if its sender is among ``trusted``. In every
      majority the others are voters that never answer.
    - A *newcomer* has a log that began empty, where the cluster may be older: it has lost its disk, and with it entries
      that were committed because it had them, or it is started for the first time. It says so itself, votes for nobody
      who has a log, and its word does not count until the leader admits it: see :meth:`RaftCore._admits`.
    """

    __slots__ = ("_trusted", "logless", "newcomers")

    def __init__(self, trusted: Set[str]) -> None:
        self._trusted = trusted
        self.logless: frozenset[str] = frozenset()
        """Those whose last answer, or candidacy, promised nothing."""
        self.newcomers: frozenset[str] = frozenset()
        """Those who have said that they are, and are not admitted."""

    @property
    def discounted(self) -> frozenset[str]:
        """Both: those whose word does not count."""
        return self.logless | self.newcomers

    def update(self, member: str, *, newcomer: bool) -> None:
        """Take note of whether a member is a newcomer whose word does not count."""
        if newcomer is not (member in self.newcomers):
            self.newcomers = self.newcomers | {member} if newcomer else self.newcomers - {member}

    def counts(self, message: VoteRequest | VoteResponse | AppendEntriesRequest | AppendEntriesResponse) -> bool:
        """Return whether its sender keeps what it says, and take note of that."""
        sender = message.sender
        keeps = message.keeps_log or sender in self._trusted
        # Written only when it changes: who looks at it after each turn compares the object.
        if keeps is (sender in self.logless):
            self.logless = self.logless - {sender} if keeps else self.logless | {sender}
        return keeps

    def weigh(self, votes: Mapping[str, bool], voters: Set[str]) -> Mapping[str, bool]:
        """Return the votes that count: the yes of a newcomer does only if all ``voters`` say yes.

        When everybody agrees, nobody knows better: what all of a majority have forgotten is lost.
        """
        if not self.newcomers or all(votes.get(voter) for voter in voters):
            return votes
        return {voter: granted for voter, granted in votes.items() if not granted or voter not in self.newcomers}

    def possible(self, membership: Membership) -> bool:
        """Whether there can be a majority at all."""
        return not self.logless or quorum.majority_active(membership, membership.members - self.logless)

    def require(self, membership: Membership, leader: str | None) -> None:
        """Raise :class:`ProposalDropped`, with the names, where nothing can be committed for want of logs."""
        if not self.possible(membership):
            names = ", ".join(sorted(self.logless & membership.members))
            raise ProposalDropped(f"no majority of the members keeps a log; these keep none: {names}")
        if leader in self.logless:
            raise ProposalDropped(f"{leader}, which leads, keeps no log")
