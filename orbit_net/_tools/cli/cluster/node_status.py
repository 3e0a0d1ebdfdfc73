"""One node as ``orbit-net top`` tracks it: its last two status reports, or the error of the last poll."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net.proto.orbit.node import GetReportResponse, OpenTransactionReport


GONE: Final = "STOPPED"
"""The directory status of a node that has shut down."""


class LastReports:
    """The last two reports of the node at ``target``. Times are seconds on the caller's clock."""

    __slots__ = (
        "_node_id",
        "asked",
        "before",
        "doubts",
        "failure",
        "is_named",
        "is_optional",
        "names",
        "report",
        "since",
        "target",
    )

    def __init__(self, target: str, now: float, *, node_id: str = "", is_named: bool = False) -> None:
        self.target = target
        self.is_named = is_named
        """Whether the user gave this target, as opposed to discovery."""
        self.is_optional = False
        """Whether the node is shown only while it responds, because it may have been shut down on purpose."""
        self.report: GetReportResponse | None = None
        """The latest report, kept while the node does not respond."""
        self.before: GetReportResponse | None = None
        """The previous report, unless the node restarted in between."""
        self.doubts: Sequence[OpenTransactionReport] = ()
        """Its transactions in doubt, the oldest first."""
        self.failure = ""
        """The error of the last poll; empty if it succeeded."""
        self.since = now
        """The time of the last response, or else of the first poll."""
        self.names: frozenset[str] = frozenset()
        """The cluster members that this node lists."""
        self.asked = 0
        """The number of completed polls."""
        self._node_id = node_id

    @property
    def node_id(self) -> str:
        """The node's name; empty until a report gives it."""
        return self._node_id if self.report is None else self.report.node_id

    @property
    def name(self) -> str:
        """The display name: the node's name, or else its address."""
        return self.node_id or self.target

    @property
    def answers(self) -> bool:
        """Whether the last poll succeeded."""
        return self.report is not None and not self.failure

    @property
    def interval(self) -> float | None:
        """Seconds between the two reports on the node's own clock, so that network delay does not distort rates."""
        return None if self.report is None or self.before is None else self.report.uptime - self.before.uptime

    def hear(self, report: GetReportResponse, now: float) -> None:
        """Record a report."""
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
        """Record a failed poll."""
        self.failure = reason or "no answer"
        self.asked += 1

    def is_the_same(self, other: LastReports) -> bool:
        """Return whether both are the same node under two addresses, such as ``localhost`` and its IP address."""
        mine, theirs = self.report, other.report
        if mine is None or theirs is None:
            return False
        return (mine.namespace, mine.node_id, mine.address) == (theirs.namespace, theirs.node_id, theirs.address)

    def __repr__(self) -> str:
        return f"<LastReports of {self.name} at {self.target}, {self.failure or 'responding'}>"
