"""Keeps a node that is catching up from winning an election on an outdated membership.

A node uses the latest membership in its log (§6). That is safe because it never forgets an entry, so it cannot be
behind a change that it has helped to commit. A newcomer (see ``eligibility``) has forgotten its log, and copies it from
the start. On the way it passes through memberships that the cluster has left long ago. It could win there in two ways:

- With a majority of voters that are no newcomers. They have kept their logs, so Raft's own argument holds: if the next
  change was committed, one of them has it and denies the vote.
- With a unanimous vote, in which newcomers count. That shows that no voter *of this membership* has a better log, and
  says nothing of later voters. A founder that was once alone would elect itself, and two emptied nodes each other.

So a newcomer with entries starts no election while it knows of a voter that its log does not name. It has its entries
from a leader, which has the whole log. If that leader is among the log's voters, a unanimous vote needs it, and it
denies a shorter log. If it is not, the newcomer waits. A log whose only voter is the newcomer cannot name its leader.

The newcomer's vote is its record of that leader across a restart. It votes for each leader that it follows, and for the
last one in a term in which it has granted no vote. A candidate for which it has voted serves as well, since that has
at least the newcomer's log and has passed this same rule.

The rule stalls no cluster whose logs are intact, because the unnamed voter has a longer log and can be elected itself.
A rule on the commit index would: all voters may be catching up, with the right membership in their logs.

It does not cover a second loss of a disk during the copy, if that is the disk of the leader. That node then grants its
vote, and no message or file tells the newcomer how long the log has been.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from orbit_net._transports.raft.core.log import RaftLog


class Candidacy:
    """What the newcomer ``node`` knows of the voters beyond its ``log``. ``vote`` is the one that it has stored."""

    __slots__ = ("_log", "_node", "leader")

    def __init__(self, node: str, log: RaftLog, vote: str | None) -> None:
        self._node = node
        self._log = log
        self.leader = vote
        """The last leader that the newcomer has followed, or None if it has no record of one."""

    @property
    def unnamed_voter(self) -> str | None:
        """The last leader, if the log has entries but does not name it as a voter."""
        if self._log.last_index and self.leader not in self._log.voters:
            return self.leader
        return None

    @property
    def is_outdated(self) -> bool:
        """Whether the cluster is known to have a voter that the log does not name."""
        is_alone = self._log.last_index > 0 and self._log.voters == {self._node}
        return is_alone or self.unnamed_voter is not None
