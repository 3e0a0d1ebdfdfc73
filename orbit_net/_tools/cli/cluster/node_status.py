"""What is known of one node: its last two reports, or why it gives none."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net.proto.orbit.node import GetReportResponse, OpenTransactionReport


GONE: Final = "STOPPED"
"""What a directory says of a node that has left."""


class LastReports:
    """One node that is asked at ``target``; times are in seconds of whatever clock the caller has."""

    __slots__ = ("_node_id", "asked", "before", "doubts", "failure", "is_named", "names", "report", "since", "target")

    def __init__(self, target: str, now: float, *, node_id: str = "", is_named: bool = False) -> None:
        self.target = target
        self.is_named = is_named
        """Whether the user named it, and not another node."""
        self.report: GetReportResponse | None = None
        """The last one; a node that does not answer now may have one."""
        self.before: GetReportResponse | None = None
        """That before the last, unless the node has begun anew between the two."""
        self.doubts: Sequence[OpenTransactionReport] = ()
        """Its transactions in doubt, the oldest first."""
        self.failure = ""
        """Why it does not answer; empty while it does."""
        self.since = now
        """When it was last heard of, or first asked."""
        self.names: frozenset[str] = frozenset()
        """The nodes of the cluster, as far as it knows."""
        self.asked = 0
        """How often it has answered or failed to."""
        self._node_id = node_id

    @property
    def node_id(self) -> str:
        """The name of the node; empty until somebody has told it."""
        return self._node_id if self.report is None else self.report.node_id

    @property
    def name(self) -> str:
        """What to call it: its name, or where it is looked for."""
        return self.node_id or self.target

    @property
    def answers(self) -> bool:
        """Whether its last answer was one."""
        return self.report is not None and not self.failure

    @property
    def interval(self) -> float | None:
        """Seconds between its two reports, by its own clock: how long they were on their way makes no rate."""
        return None if self.report is None or self.before is None else self.report.uptime - self.before.uptime

    def hear(self, report: GetReportResponse, now: float) -> None:
        """Take a report."""
        last = self.report
        goes_on = last is not None and last.node_id == report.node_id and report.uptime > last.uptime
        self.before = last if goes_on else None
        self.report = report
        consensus = () if report.raft is None else report.raft.members
        present = (member.node_id for member in report.members if member.status != GONE)
        self.names = frozenset((*present, *(member.node_id for member in consensus)))
        self.failure = ""
        self.since = now
        self.asked += 1

    def miss(self, reason: str) -> None:
        """Note that it has not answered."""
        self.failure = reason or "no answer"
        self.asked += 1

    def is_the_same(self, other: LastReports) -> bool:
        """Whether both are one node, by two of its names: of localhost and of its address, say."""
        mine, theirs = self.report, other.report
        if mine is None or theirs is None:
            return False
        return (mine.namespace, mine.node_id, mine.address) == (theirs.namespace, theirs.node_id, theirs.address)

    def __repr__(self) -> str:
        return f"<Sighting of {self.name} at {self.target}, {self.failure or 'answers'}>"
