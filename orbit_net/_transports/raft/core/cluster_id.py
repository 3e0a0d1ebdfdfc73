"""The cluster ID, by which Raft nodes recognise members of their cluster, and the guard against a second cluster."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Final

from orbit_net._transports.raft.core import restored_id
from orbit_net._transports.raft.core.membership import hinted, hints_of

if TYPE_CHECKING:
    from collections.abc import Sequence, Set
    from random import Random

    from orbit_net._transports.raft.core.log import RaftLog
    from orbit_net._transports.raft.core.membership import Membership
    from orbit_net._transports.raft.core.messages import Entry, Snapshot


_ADOPTED: Final = 2**63
"""IDs above this were given to a log that had entries but no ID, such as one migrated from format 1."""


def _is_adopted(number: int) -> bool:
    return number > _ADOPTED and not restored_id.is_of_restore(number)


class ClusterId:
    """The cluster ID: a random number that the first leader stores in the membership entry.

    A peer presents it to show that it has this cluster's log. Names are not enough: if D joins and becomes the leader
    while C is down, C does not know D but must follow it.

    A node whose log has no committed ID may be shown a different one by an unknown peer. It keeps that as ``claim`` and
    includes it in its vote requests, and the other members confirm it if it is right. So the ID is never revealed to a
    node that does not already have it.
    """

    __slots__ = ("_confirmed", "_log", "_may_generate", "_random", "claim")

    def __init__(self, log: RaftLog, random: Random) -> None:
        self._log = log
        self._random = random
        self._confirmed = 0
        self.claim = 0
        self._may_generate = True

    def forbid_generating(self) -> None:
        """Begin no term with a new ID: the transport may be unable to carry the membership entry that stores it."""
        self._may_generate = False

    @property
    def number(self) -> int:
        """The cluster ID in the log, or 0 if there is none."""
        return self._log.membership.cluster

    def sign(self, membership: Membership) -> Membership:
        """Return ``membership`` with the cluster ID set. The first leader generates the ID."""
        return with_id(membership, self.number or self._generate())

    @property
    def is_drawn(self) -> bool:
        """Whether the ID is that of a restored group, and waits to become final. See ``restored_id``."""
        return restored_id.final_id(self.number) != self.number

    def first_of_term(self) -> Membership | None:
        """Return the membership for a new leader's first entry, if that must carry the cluster ID."""
        log, number = self._log, self.number
        if not self._may_generate:
            return None
        # The log may have a drawn ID only from a snapshot, and the other voters not at all.
        if not (log.last_index and number) or self.is_drawn:
            return self.sign(log.membership)
        # A stored log of 0.13.0 may have entries without a drawn ID. It keeps its ID, which transactions may have.
        if restored_id.is_provisional(number) and log.last_index == log.snapshot.index:
            return with_id(log.membership, restored_id.drawn_id(number, self._random))
        return None

    def final(self) -> Membership:
        """Return the current membership with the final form of its drawn ID."""
        return with_id(self._log.membership, restored_id.final_id(self.number))

    def lasting(self, term: int | None) -> int | None:
        """Return the ID that the group keeps, or None while it may still draw one. ``term`` is that of its leader."""
        log = self._log
        if not restored_id.is_provisional(self.number):
            return self.number
        if log.term(log.commit) != term:  # a leader draws in its first entry
            return None
        return restored_id.final_id(self.number)

    def _generate(self) -> int:
        bits = self._random.getrandbits(63)
        return _ADOPTED + 1 + bits // 2 if self._log.last_index else 1 + bits

    def may_change_to(self, number: int) -> bool:
        """Whether a leader of this cluster may have the ID ``number``, or none (0), instead of the ID in the log.

        A leader can fail before it has replicated the ID that it generated, and the next one generates another. That
        must not be confused with a second cluster, so it is allowed only where no committed entry can be lost: the log
        has nothing but its first entry, or both IDs were given to an existing log.
        """
        if self.replaceable:
            return True
        return _is_adopted(self.number) and not self._committed and (not number or _is_adopted(number))

    @property
    def replaceable(self) -> bool:
        """Whether the log has no ID, or nothing but an uncommitted first entry."""
        return not self.number or (self._log.last_index == 1 and not self._committed)

    @property
    def _committed(self) -> bool:
        return self._log.membership_at(self._log.commit).cluster == self.number

    def may_be_superseded(self, number: int) -> bool:
        """Whether ``number`` may be an ID that an earlier leader of this cluster generated but did not commit."""
        return _is_adopted(self.number) and _is_adopted(number)

    def includes(self, number: int) -> bool:
        """Return whether ``number`` is this cluster's ID."""
        if number in (self.number, self._confirmed):
            return number != 0
        return restored_id.are_one_group(self.number, number)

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


def with_id(membership: Membership, number: int) -> Membership:
    """Return ``membership`` with another cluster ID."""
    return hinted(replace(membership, cluster=number), hints_of(membership))


def with_latest_id(snapshot: Snapshot, entries: Sequence[Entry]) -> tuple[Snapshot, Sequence[Entry]]:
    """Return a stored log in which each membership that has a cluster ID has the latest one.

    Only a forced or a restored cluster has several IDs in its log. A new member copies that log from its start, and
    would reject its leader for good if it reconnected while it had only the old ID. Replacing the ID here, and not in
    the files, keeps the forcing one small atomic write.
    """
    memberships = [snapshot.membership, *(entry.membership for entry in entries if entry.membership is not None)]
    numbers = [membership.cluster for membership in memberships if membership.cluster]
    if len(set(numbers)) < 2:
        return snapshot, entries

    def renewed(membership: Membership) -> Membership:
        if not membership.cluster:
            return membership
        return with_id(membership, numbers[-1])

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

    def hold(self) -> None:
        """Found no group before :meth:`release`."""
        self.is_held = True

    def release(self) -> None:
        """End the wait for the check outside Raft."""
        self.is_held = False

    def expect(self, peers: Set[str]) -> None:
        """Record that ``peers`` were sent a pre-vote request."""
        self.silent, self._unheard = self._unheard, frozenset(peers)

    def record(self, peer: str, *, has_log: bool) -> None:
        """Record a peer's message, and whether it shows a log."""
        self.silent -= {peer}
        self._unheard -= {peer}
        if has_log is not (peer in self.with_log):
            self.with_log = self.with_log | {peer} if has_log else self.with_log - {peer}
