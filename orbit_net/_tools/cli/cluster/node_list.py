"""The nodes of a cluster, as those that answer name them."""

from __future__ import annotations

from functools import lru_cache
from typing import TYPE_CHECKING, Final

from orbit_net._tools.cli.cluster.node_status import GONE, LastReports
from orbit_net.errors import ConfigurationError
from orbit_net.net import TcpAddress, parse_address
from orbit_net.proto.orbit.node import NodePhase

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from orbit_net.proto.orbit.node import GetReportResponse, MemberReport, OpenTransactionReport


_MOST: Final = 500
"""Nodes that are asked: a report can name any number of addresses."""
_REMEMBERED: Final = 600.0
"""Seconds for which a node is shown that has broken off, and that the others have given up."""


class NodeList:
    """Grows by what nodes tell, and forgets a node that does not answer and that no other names any more.

    Each of ``targets`` stays, for the user has named it; so does for ten minutes a node that was there and broke off.
    ``now`` is in seconds everywhere.
    """

    def __init__(self, targets: Iterable[str], now: float) -> None:
        self._sightings = {target: LastReports(target, now, is_named=True) for target in targets}

    def __iter__(self) -> Iterator[LastReports]:
        """Go through the nodes, in the order of their names."""
        return iter(sorted(self._sightings.values(), key=lambda sighting: (sighting.name, sighting.target)))

    def __len__(self) -> int:
        return len(self._sightings)

    def __contains__(self, target: str) -> bool:
        """Whether it is still to be asked."""
        return target in self._sightings

    @property
    def targets(self) -> list[str]:
        """Whom to ask."""
        return list(self._sightings)

    def find(self, target: str) -> LastReports | None:
        """Return what is known of the node that is asked there."""
        return self._sightings.get(target)

    def miss(self, target: str, reason: str, now: float) -> None:
        """Note that a node has not answered."""
        sighting = self._sightings.get(target)
        if sighting is None:
            return
        sighting.miss(reason)
        if not (sighting.is_named or self._is_expected(sighting, now)):
            del self._sightings[target]

    def _is_expected(self, silent: LastReports, now: float) -> bool:
        """Whether a silent node is still one of the cluster, or has broken off and its operator wants to know."""
        has_left = silent.report is None or silent.report.phase is NodePhase.DRAINING
        if not has_left and now < silent.since + _REMEMBERED:
            return True
        return any(silent.node_id in other.names for other in self._sightings.values() if other.answers)

    def hear(
        self, target: str, report: GetReportResponse, now: float, doubts: Sequence[OpenTransactionReport] = ()
    ) -> None:
        """Take a report, the nodes that it names, and the transactions that are in doubt there."""
        sighting = self._sightings.get(target)
        if sighting is None:
            return
        sighting.hear(report, now)
        sighting.doubts = doubts
        for other in list(self._sightings.values()):
            if other is not sighting and _is_replaced(other, sighting):
                del self._sightings[other.target]
                sighting.is_named |= other.is_named
        self._meet(report.members, now)

    def _meet(self, members: Sequence[MemberReport], now: float) -> None:
        """Have the nodes asked that another one names, unless they answer already."""
        answering = {sighting.node_id for sighting in self._sightings.values() if sighting.answers}
        for member in members:
            if member.node_id in answering or member.status == GONE or len(self._sightings) >= _MOST:
                continue
            target = _target(member.address)
            if target is not None and target not in self._sightings:
                self._sightings[target] = LastReports(target, now, node_id=member.node_id)


def _is_replaced(other: LastReports, heard: LastReports) -> bool:
    """Whether ``other`` is the node that was heard, by another name or at the address that it had before."""
    return other.is_the_same(heard) or (other.node_id == heard.node_id != "" and not other.answers)


@lru_cache(2 * _MOST)  # each node names all of them, every second
def _target(address: str) -> str | None:
    """Return where a node is that another one names. It may name what it likes, and nothing but a host is asked."""
    try:
        found = parse_address(address)
    except ConfigurationError:
        return None
    return str(found) if isinstance(found, TcpAddress) else None
