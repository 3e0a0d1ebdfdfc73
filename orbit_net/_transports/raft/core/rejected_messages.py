"""Rejection and counting of Raft messages that no correct node can have sent."""

from __future__ import annotations

from typing import Final

FURTHEST: Final = 2**32
"""Maximum jump of the term. A node without pre-vote, such as Orbit-RS, that campaigns four times a second needs 34
years to get this far ahead.
"""

HIGHEST: Final = 2**62
"""Upper bound on terms and indexes, so that they can always be incremented."""


class RejectedMessages:
    """Counts invalid messages. ``last`` describes the latest one."""

    __slots__ = ("count", "last")

    def __init__(self) -> None:
        self.count = 0
        self.last = ""

    def add(self, sender: str, reason: str) -> None:
        """Record an invalid message."""
        self.count += 1
        self.last = f"{sender} {reason}"

    def leaps(self, sender: str, term: int, own: int, *, is_long_outage: bool) -> bool:
        """Return whether ``term`` is too far ahead of ``own`` to adopt, and record it if so.

        One faulty node must not exhaust the cluster's terms. After a long time without a leader (``is_long_outage``),
        the quorum may depend on that node, so its term is adopted if at least half of the range remains.
        """
        if term - own <= FURTHEST and term < HIGHEST:
            return False
        if is_long_outage and term < HIGHEST // 2:
            return False
        self.add(sender, f"sent term {term}, but the local term is {own}")
        return True

    def __repr__(self) -> str:
        return f"<RejectedMessages: {self.count}>"
