"""Metrics of the work of transaction coordinators that may need an operator, and of their shared log."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit_net._base.observe.coordinators import open_coordinators
from orbit_net.telemetry.instruments import counter, gauge

if TYPE_CHECKING:
    from orbit_net._base.observe.coordinators import CoordinatorStatus
    from orbit_net.telemetry.registry import Tallies

_NODE: Final = ("orbit.node",)

_UNFINISHED: Final = gauge(
    "orbit.transactions.unfinished", "{transaction}", _NODE, "Commits that a participant has yet to acknowledge"
)
_UNFINISHED_SINCE: Final = gauge(
    *("orbit.transactions.unfinished_since", "s", _NODE),
    "Unix time at which the oldest unfinished commit began; 0 if there is none",
)
_REFUSED: Final = gauge(
    "orbit.transactions.refused", "{transaction}", _NODE, "Commits that a participant has refused, until `forget()`"
)
_OUTAGE: Final = gauge(
    "orbit.shared_log.failing", "{replica}", _NODE, "1 while this replica cannot use its shared log, else 0"
)
_FENCES: Final = counter("orbit.shared_log.fences", "{fence}", _NODE, "Silent replicas that this replica has fenced")

INSTRUMENTS: Final = (_UNFINISHED, _UNFINISHED_SINCE, _REFUSED, _OUTAGE, _FENCES)


class CoordinatorMetrics:
    """Reads the state of the open coordinators, and counts their fences."""

    def __init__(self, tallies: Tallies) -> None:
        self._tallies = tallies
        self._read: dict[str, list[CoordinatorStatus]] = {}
        """The last statuses by node. A node with shards has several coordinators."""

    def count_fence(self, labels: tuple[str, ...]) -> None:
        """Count a fence of a replica."""
        self._tallies.add(_FENCES, *labels)

    def read(self) -> None:
        """Update the gauges of the coordinators. Those of one that has closed become 0."""
        earlier = self._read
        found: dict[str, list[CoordinatorStatus]] = {node: [] for node, statuses in earlier.items() if statuses}
        for status in open_coordinators.statuses():
            found.setdefault(status.node, []).append(status)
        self._read = found
        for node, statuses in found.items():
            began = [moment for status in statuses for moment in status.unfinished]
            self._tallies.set(_UNFINISHED, node, number=len(began))
            self._tallies.set(_UNFINISHED_SINCE, node, number=min(began, default=0))
            self._tallies.set(_REFUSED, node, number=sum(status.refused for status in statuses))
            if any(status.is_log_unreachable is not None for status in statuses or earlier[node]):
                self._tallies.set(_OUTAGE, node, number=sum(bool(status.is_log_unreachable) for status in statuses))
                self._tallies.add(_FENCES, node, number=0)  # so that the first one shows as an increase
