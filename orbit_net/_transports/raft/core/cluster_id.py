"""The cluster ID, by which Raft nodes recognise members of their cluster, and the guard against a second cluster."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Final

from orbit_net._transports.raft.core.membership import hinted, hints_of

if TYPE_CHECKING:
    from collections.abc import Sequence, Set
    from random import Random

    from orbit_net._transports.raft.core.log import RaftLog
    from orbit_net._transports.raft.core.membership import Membership
    from orbit_net._transports.raft.core.messages import Entry, Snapshot


_ADOPTED: Final = 2**63
"""IDs above this were given to a log that had entries but no ID, such as one migrated from format 1."""


class ClusterId:
    """The cluster ID: a random number that the first leader stores in the membership entry.

    A peer presents it to show that it has this cluster's log. Names are not enough: if D joins and becomes the leader
    while C is down, C does not know D but must follow it.

    A node whose log has no committed ID may be shown a different one by an unknown peer. It keeps that as ``claim`` and
    includes it in its vote requests, and the other members confirm it if it is right. So the ID is never revealed to a
    node that does not already have it.
    """

    __slots__ = ("_confirmed", "_log", "_random", "claim", "may_generate")

    def __init__(self, log: RaftLog, random: Random) -> None:
        self._log = log
        self._random = random
        self._confirmed = 0
        self.claim = 0
        self.may_generate = True
        """False if the transport may be unable to carry the membership entry that stores a new ID."""

    @property
    def number(self) -> int:
        """The cluster ID in the log, or 0 if there is none."""
        return self._log.membership.cluster

    def sign(self, membership: Membership) -> Membership:
        """Return ``membership`` with the cluster ID set. The first leader generates the ID."""
        signed = replace(membership, cluster=self.number or self._generate())
        return hinted(signed, hints_of(membership))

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
        """Return whether ``number`` is this cluster's ID."""
        return number != 0 and number in (self.number, self._confirmed)

    def recognizes(self, number: int) -> bool:
        """Return whether a peer presents this cluster's ID. Any other ID is recorded as ``claim``."""
        if self.includes(number):
            return True
        self.claim = number or self.claim
        return False

    def confirm(self, claim: int) -> None:
        """Accept the recorded claim, which another member has confirmed."""
        if claim == self.claim:
            self._confirmed = claim

    def __repr__(self) -> str:
        return f"<ClusterId {'known' if self.number else 'unknown'}>"


def with_latest_id(snapshot: Snapshot, entries: Sequence[Entry]) -> tuple[Snapshot, Sequence[Entry]]:
    """Return a stored log in which each membership that has a cluster ID has the latest one.

    Only a forced cluster has two IDs in its log. A new member copies that log from its start, and would reject its
    leader for good if it reconnected while it had only the old ID. Replacing the ID here, and not in the files, keeps
    the forcing one small atomic write.
    """
    memberships = [snapshot.membership, *(entry.membership for entry in entries if entry.membership is not None)]
    numbers = [membership.cluster for membership in memberships if membership.cluster]
    if len(set(numbers)) < 2:
        return snapshot, entries

    def renewed(membership: Membership) -> Membership:
        if not membership.cluster:
            return membership
        return hinted(replace(membership, cluster=numbers[-1]), hints_of(membership))

    entries = [
        entry if entry.membership is None else replace(entry, membership=renewed(entry.membership)) for entry in entries
    ]
    return replace(snapshot, membership=renewed(snapshot.membership)), entries


class Bootstrap:
    """Tracks, for a node with an empty log, whether one of its peers has a log.

    A majority of empty nodes looks like a new cluster, but two of three nodes may have lost their disks while the third
    has every entry. So each round of the first election needs a response from every voter, and fails if one of them has
    a log. A voter that is down delays the founding for as long as it takes.
    """

    def __init__(self) -> None:
        self.with_log: frozenset[str] = frozenset()
        """The peers whose latest message showed a log."""
        self.is_held = False
        """Set while the founding waits for a check outside Raft."""
        self.silent: frozenset[str] = frozenset()
        """The peers that have sent nothing since the pre-vote before the current one."""
        self._unheard: frozenset[str] = frozenset()  # since the current pre-vote

    def expect(self, peers: Set[str]) -> None:
        """Record that ``peers`` were sent a pre-vote request."""
        self.silent, self._unheard = self._unheard, frozenset(peers)

    def record(self, peer: str, *, has_log: bool) -> None:
        """Record a peer's message, and whether it shows a log."""
        self.silent -= {peer}
        self._unheard -= {peer}
        if has_log is not (peer in self.with_log):
            self.with_log = self.with_log | {peer} if has_log else self.with_log - {peer}
