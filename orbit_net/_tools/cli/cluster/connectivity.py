"""Decides from status reports whether the nodes of a cluster can serve, and can reach each other.

A rolling restart must not look like a fault. Connections to a node fail while it is down, and its peers report that
failure until they next try to connect. So a failure is ignored until both nodes have been running for 10 s
(``STARTUP``), which gives the peer time to reconnect.

When a failure is reported, its duration leaves out the time during which either node was down.
"""

from __future__ import annotations

from dataclasses import dataclass
from math import isfinite
from typing import TYPE_CHECKING, Final

from orbit_net.proto.orbit.node import NodePhase

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from orbit_net._tools.cli.cluster.node_status import LastReports
    from orbit_net.proto.orbit.node import GetReportResponse, RaftReport


STARTUP: Final = 10.0
"""Seconds that a node gets after its start to join, and to be reached: its peers' connection timeout and backoff."""
_UPDATE: Final = "run 'etcdctl member update'"


@dataclass(frozen=True, slots=True)
class BrokenLink:
    """The connections of ``node`` to ``peer``, which have failed for ``seconds`` while both were running."""

    node: str
    peer: str
    seconds: float


def serves(report: GetReportResponse) -> bool:
    """Return whether a node can serve calls."""
    return report.serves or not report.not_ready


def may_serve_soon(sightings: Iterable[LastReports]) -> bool:
    """Return whether no node serves, but one has just started. Until it has joined, it may not know the others."""
    reports = [sighting.report for sighting in sightings if sighting.report is not None and sighting.answers]
    if any(map(serves, reports)):
        return False
    return any(report.phase is not NodePhase.DRAINING and report.uptime < STARTUP for report in reports)


def broken_links(reports: Sequence[GetReportResponse]) -> list[BrokenLink]:
    """Return the failing connections between the nodes that have sent these reports."""
    running = {report.node_id: report for report in reports if _is_settled(report)}
    found = []
    for report in running.values():
        for failing in () if report.reach is None else report.reach.failing:
            peer = running.get(failing.node_id)
            if peer is not None:
                seconds = min(failing.seconds, peer.uptime)
                found.append(BrokenLink(report.node_id, peer.node_id, seconds if isfinite(seconds) else 0.0))
    return found


def is_cut_off(report: GetReportResponse, leading: RaftReport | None) -> bool:
    """Return whether a member of Raft has long known no leader, although there is one."""
    if leading is None or not any(member.node_id == report.node_id for member in leading.members):
        return False
    if report.raft is None:
        return report.embedded  # it has started without the arguments for its group
    # During a normal election a node stays ready.
    return not report.raft.leader and _is_settled(report) and not serves(report)


def address_warnings(report: GetReportResponse, leading: RaftReport | None) -> list[str]:
    """Return the likely mistakes in the leader's addresses of the members, to be shown with a node's report."""
    if leading is None:
        return []
    names_at: dict[str, list[str]] = {}
    for member in leading.members:
        if member.address:  # the leader may know none
            names_at.setdefault(member.address, []).append(member.node_id)
    warnings = []
    for address, names in names_at.items():
        if len(names) > 1 and report.node_id == leading.leader:
            warnings.append(f"the members {', '.join(names)} have the same address {address}: {_UPDATE}")
        # Behind NAT the two addresses differ in a healthy cluster too.
        if report.node_id in names and address != report.address and is_cut_off(report, leading):
            warnings.append(f"is at {report.address}, but the leader uses {address}: if it has moved, {_UPDATE}")
    return warnings


def _is_settled(report: GetReportResponse) -> bool:
    return report.phase is not NodePhase.DRAINING and report.uptime >= STARTUP
