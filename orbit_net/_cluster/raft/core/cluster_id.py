"""By what the nodes of a cluster know each other."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from random import Random

    from orbit_net._cluster.raft.core.log import RaftLog
    from orbit_net._cluster.raft.core.membership import Membership


_ADOPTED: Final = 2**63
"""IDs above this were given to a log that had entries but no ID, such as one migrated from format 1."""


class ClusterId:
    """The random number of the cluster: it stands in the log, so whoever has that knows it, and nobody else does.

    Names do not tell: C was away while D joined and became the leader. It has never heard of D, and must follow it.

    A node whose ``log`` has no number yet, or one that was never committed, may be given another by somebody whom it
    does not know. That is a ``claim``: it asks the others about it when it stands for election, and they say whether it
    is right. So nobody is told the number who does not know it.
    """

    __slots__ = ("_confirmed", "_log", "_random", "claim")

    def __init__(self, log: RaftLog, random: Random) -> None:
        self._log = log
        self._random = random
        self._confirmed = 0
        self.claim = 0

    @property
    def number(self) -> int:
        """The number in the log; 0 for none."""
        return self._log.membership.cluster

    def sign(self, membership: Membership) -> Membership:
        """Return a membership with the number, for the leader's log; the first leader makes one up."""
        return replace(membership, cluster=self.number or self._generate())

    def _generate(self) -> int:
        bits = self._random.getrandbits(63)
        return _ADOPTED + 1 + bits // 2 if self._log.last_index else 1 + bits

    def may_change_to(self, number: int) -> bool:
        """Whether a leader of this cluster may have the ID ``number``, or none (0), instead of the ID in the log.

        A leader can fail before it has replicated the ID that it generated, and the next one generates another. That
        must not be confused with a second cluster, so it is allowed only where no committed entry can be lost: the log
        has nothing but its first entry, or both IDs were given to an existing log.
        """
        return self.replaceable or (self.number > _ADOPTED and not self._committed and not 0 < number <= _ADOPTED)

    @property
    def replaceable(self) -> bool:
        """Whether the log has no ID, or nothing but an uncommitted first entry."""
        return not self.number or (self._log.last_index == 1 and not self._committed)

    @property
    def _committed(self) -> bool:
        return self._log.membership_at(self._log.commit).cluster == self.number

    def may_be_superseded(self, number: int) -> bool:
        """Whether ``number`` may be an ID that an earlier leader of this cluster generated but did not commit."""
        return min(self.number, number) > _ADOPTED

    def includes(self, number: int) -> bool:
        """Whether that is the number of this cluster."""
        return number != 0 and number in (self.number, self._confirmed)

    def recognizes(self, number: int) -> bool:
        """Do the same for somebody who gives a number to be known by it: a wrong one is his claim."""
        if self.includes(number):
            return True
        self.claim = number or self.claim
        return False

    def confirm(self, claim: int) -> None:
        """Take note of a claim that another member calls right."""
        if claim == self.claim:
            self._confirmed = claim

    def __repr__(self) -> str:
        return f"<Kinship {'known' if self.number else 'unknown'}>"
