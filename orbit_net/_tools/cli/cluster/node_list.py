"""Discovers the nodes of a cluster from the member lists in their status reports."""

from __future__ import annotations

from functools import lru_cache
from typing import TYPE_CHECKING, Final

from orbit_net._rpc.transport.sockets.address import parse_address
from orbit_net._tools.cli.cluster.node_status import GONE, LastReports
from orbit_net.errors import ConfigurationError
from orbit_net.net import TcpAddress
from orbit_net.proto.orbit.node import NodePhase

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from orbit_net.proto.orbit.node import GetReportResponse, MemberReport, OpenTransactionReport, RaftMemberReport


_MAX_NODES: Final = 500
"""The maximum number of polled nodes: a report can list any number of addresses."""
_REMEMBERED: Final = 600.0
"""Seconds for which a crashed node stays listed after the other nodes have dropped it."""


class NodeList:
    """The nodes to poll. Reported members are added; a node is dropped when it is down and no other node lists it.

    The user's ``targets`` are never dropped, and a crashed node stays for ten minutes. ``now`` is in seconds.

    A Raft member that the directory does not list is either stopped, or running and cut off from the others. It is
    polled to find out which, and is shown only if it responds.
    """

    def __init__(self, targets: Iterable[str], now: float) -> None:
        self._sightings = {target: LastReports(target, now, is_named=True) for target in targets}

    def __iter__(self) -> Iterator[LastReports]:
        """Iterate over the nodes, sorted by name."""
        return iter(sorted(self._shown(), key=lambda sighting: (sighting.name, sighting.target)))

    def __len__(self) -> int:
        return len(self._shown())

    def _shown(self) -> list[LastReports]:
        return [sighting for sighting in self._sightings.values() if sighting.answers or not sighting.is_optional]

    def has_polled(self, times: int) -> bool:
        """Return whether each node has been polled that often, or has failed to respond."""
        return all(sighting.failure or sighting.asked >= times for sighting in self._sightings.values())

    def __contains__(self, target: str) -> bool:
        """Return whether the target is still polled."""
        return target in self._sightings

    @property
    def targets(self) -> list[str]:
        """The addresses to poll."""
        return list(self._sightings)

    def find(self, target: str) -> LastReports | None:
        """Return the reports of the node at ``target``."""
        return self._sightings.get(target)

    def miss(self, target: str, reason: str, now: float) -> None:
        """Record a failed poll."""
        sighting = self._sightings.get(target)
        if sighting is None:
            return
        sighting.miss(reason)
        if sighting.is_named:
            return
        if not self._is_expected(sighting, now):
            del self._sightings[target]
        elif sighting.report is not None and sighting.report.phase is NodePhase.DRAINING:
            sighting.is_optional = True  # it has finished its shutdown

    def hide_departed(self) -> None:
        """Hide the discovered nodes that do not respond, and that no responding node lists as active.

        A crashed node stays active in the directory until its lease expires, and one that shuts down does not.
        """
        reports = [one.report for one in self._sightings.values() if one.answers and one.report is not None]
        active = {member.node_id for report in reports for member in report.members if member.status == "ACTIVE"}
        for sighting in self._sightings.values():
            if reports and not (sighting.answers or sighting.is_named or sighting.node_id in active):
                sighting.is_optional = True

    def _is_expected(self, silent: LastReports, now: float) -> bool:
        """Return whether an unresponsive node is still a member, or crashed recently."""
        has_left = silent.report is None or silent.report.phase is NodePhase.DRAINING
        if not has_left and now < silent.since + _REMEMBERED:
            return True
        return any(silent.node_id in other.names for other in self._sightings.values() if other.answers)

    def hear(
        self, target: str, report: GetReportResponse, now: float, doubts: Sequence[OpenTransactionReport] = ()
    ) -> None:
        """Record a node's report, the members that it lists, and its in-doubt transactions."""
        sighting = self._sightings.get(target)
        if sighting is None:
            return
        if sighting.is_optional and report.node_id != sighting.node_id:
            sighting.miss("another node has its address")
            return
        sighting.hear(report, now)
        if report.phase is NodePhase.SERVING and any(one.node_id == report.node_id for one in report.members):
            sighting.is_optional = False
        sighting.doubts = doubts
        for other in list(self._sightings.values()):
            if other is not sighting and _is_replaced(other, sighting):
                del self._sightings[other.target]
                sighting.is_named |= other.is_named
                sighting.is_optional &= not other.is_named
        self._meet(report.members, now)
        if report.raft is not None:
            self._meet_raft_members(report.raft.members, now)

    def _meet(self, members: Sequence[MemberReport], now: float) -> None:
        """Add the listed members that are not polled yet."""
        answering = {sighting.node_id for sighting in self._sightings.values() if sighting.answers}
        for member in members:
            if member.node_id in answering or member.status == GONE or len(self._sightings) >= _MAX_NODES:
                continue
            target = _target(member.address)
            if target is None:
                continue
            known = self._sightings.get(target)
            if known is None or (known.is_optional and known.node_id != member.node_id):
                self._sightings[target] = LastReports(target, now, node_id=member.node_id)
            elif known.report is None:
                known.is_optional = False

    def _meet_raft_members(self, members: Sequence[RaftMemberReport], now: float) -> None:
        """Add the members that no directory has listed, as optional nodes."""
        polled = {sighting.node_id for sighting in self._sightings.values()}
        for member in members:
            if member.node_id in polled or not member.address or len(self._sightings) >= _MAX_NODES:
                continue
            target = _target(member.address)
            if target is not None and target not in self._sightings:
                sighting = self._sightings[target] = LastReports(target, now, node_id=member.node_id)
                sighting.is_optional = True


def _is_replaced(other: LastReports, heard: LastReports) -> bool:
    """Return whether ``other`` is the same node as ``heard``, under another or an outdated address."""
    return other.is_the_same(heard) or (other.node_id == heard.node_id != "" and not other.answers)


@lru_cache(2 * _MAX_NODES)  # every node lists all members, every second
def _target(address: str) -> str | None:
    """Return a reported address if it is ``host:port``. Reports are untrusted, so other targets are ignored."""
    try:
        found = parse_address(address)
    except ConfigurationError:
        return None
    return str(found) if isinstance(found, TcpAddress) else None
