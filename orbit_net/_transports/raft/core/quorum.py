"""Raft quorum arithmetic for commit indexes and votes, including joint configurations."""

from __future__ import annotations

from enum import Enum
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Mapping, Set

    from orbit_net._transports.raft.core.membership import Membership


class Verdict(Enum):
    """The current result of an election."""

    PENDING = "pending"
    WON = "won"
    LOST = "lost"


def agreed(membership: Membership, values: Mapping[str, int]) -> int:
    """Return the highest value that a majority of the voters, and of the outgoing voters, has reached.

    A voter without a value counts as 0. Without voters the result is 0.
    """
    result = _majority_value(membership.voters, values)
    if membership.outgoing:
        return min(result, _majority_value(membership.outgoing, values))
    return result


def _majority_value(voters: Set[str], values: Mapping[str, int]) -> int:
    if not voters:
        return 0
    # The third highest of 5 values, and also of 4: half of the voters are not a majority.
    reached = sorted([values.get(voter, 0) for voter in voters], reverse=True)
    return reached[len(reached) // 2]


def verdict(membership: Membership, votes: Mapping[str, bool]) -> Verdict:
    """Return the result of an election from the ``votes`` received so far. Non-voters are ignored."""
    first = _verdict_of(membership.voters, votes)
    if not membership.outgoing:
        return first
    second = _verdict_of(membership.outgoing, votes)
    if Verdict.LOST in (first, second):
        return Verdict.LOST
    return Verdict.WON if first is second is Verdict.WON else Verdict.PENDING


def _verdict_of(voters: Set[str], votes: Mapping[str, bool]) -> Verdict:
    needed = len(voters) // 2 + 1
    granted = sum(1 for voter in voters if votes.get(voter))
    if granted >= needed:
        return Verdict.WON
    # The election is lost once the outstanding votes can no longer make a majority.
    refused = sum(1 for voter in voters if votes.get(voter) is False)
    return Verdict.LOST if len(voters) - refused < needed else Verdict.PENDING


def majority_active(membership: Membership, active: Set[str]) -> bool:
    """Whether ``active`` holds a majority of the voters, and of the outgoing voters."""
    return verdict(membership, dict.fromkeys(active, True)) is Verdict.WON
