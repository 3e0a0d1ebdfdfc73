"""Collects, without I/O or a clock, the exceptions of ``apply`` that the voters have had while a node was away.

A node that catches up may run newer code than the voters did, in which a command that has raised succeeds. A success
starts no check, so the node requests all exceptions once, before it applies the first command of its run. It waits for
the leader and a majority, which have just committed that command, and at most for ``timeout``.
"""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING

from orbit_net._transports.raft.core.outcomes import ATTEMPTS, SURVEY, OutcomeQuery

if TYPE_CHECKING:
    from collections.abc import Set

    from orbit_net._transports.raft.core.outcomes import OutcomeReport


class OutcomeSurvey:
    """The survey that ``node`` starts at ``now``.

    Attributes:
        raised: The entries with a first-hand exception on a voter.
        last: The last entry that a voter has applied.
    """

    def __init__(self, node: str, timeout: float, now: float) -> None:
        self.raised: set[int] = set()
        self.last = 0
        self._node = node
        self._timeout = timeout
        self._deadline = now + timeout
        self._asked_at = -inf
        self._answered = {node}
        self._unreachable: set[str] = set()

    def queries(self, voters: Set[str], now: float) -> list[OutcomeQuery]:
        """Return the queries that are due."""
        if now - self._asked_at < self._timeout / ATTEMPTS:
            return []
        self._asked_at = now
        return [OutcomeQuery(self._node, peer, SURVEY) for peer in sorted(voters - self._answered)]

    def receive(self, report: OutcomeReport) -> None:
        """Process a voter's report."""
        self._answered.add(report.sender)
        self.raised.update(index for index in report.raised if index >= report.known_from)
        self.last = max(self.last, report.last)

    def report_unreachable(self, peer: str) -> None:
        """Record that a query to ``peer`` has failed."""
        self._unreachable.add(peer)

    def is_complete(self, voters: Set[str], leader: str | None, now: float) -> bool:
        """Return whether the node may apply commands."""
        missing = voters - self._answered
        if now >= self._deadline:
            return True
        if leader in missing:
            return False
        return 2 * len(missing) < len(voters) or missing <= self._unreachable
