"""The rules by which a node recognises that its vote log is an older copy. No I/O.

A copy has the ID of its log, but lacks the starts that came after it; see ``transactions/storage/starts.py``. With each
exchange of views, a home *announces* its starts, and the other node records the latest. Each also reports what it has
recorded of the other. A node that lacks a recorded start, or the recorded step of it, is on an older copy.

A node first collects these reports, and announces only if none contradicts it. Otherwise a peer that has missed the
later start would record the copy's, and then contradict the current folder.

The starts are no part of the record of homes, nor of a backup.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING

from orbit_net._transports.transactions.storage.starts import missing_mark

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit_net.model import NodeId


@dataclass(frozen=True, slots=True)
class StartsReport:
    """What one node tells another; see ``Starts`` in homes.proto."""

    log_id: int = 0
    announced: tuple[int, ...] = ()
    recorded: Mapping[int, int] = field(default_factory=dict)
    step: int = 0
    recorded_steps: Mapping[int, int] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class KnownStarts:
    """What a node stores beside its own starts.

    Args:
        peers: The latest start of each other node, by the ID of its log.
        accepted: The starts that this node's log lacks, and whose loss an operator has accepted.
        steps: The latest step of each of the starts in ``peers`` that has one.
    """

    peers: Mapping[NodeId, Mapping[int, int]] = field(default_factory=dict)
    accepted: tuple[int, ...] = ()
    steps: Mapping[NodeId, Mapping[int, int]] = field(default_factory=dict)


class Starts:
    """One node's starts, and the latest report of each other node. The caller stores ``known`` before it sets it."""

    def __init__(self, log_id: int, own: tuple[int, ...], known: KnownStarts, steps: tuple[int, ...] = ()) -> None:
        self.steps = steps
        self.known = known
        self.reports: dict[NodeId, StartsReport] = {}
        self._log_id = log_id
        self._own = own

    @property
    def _history(self) -> tuple[int, ...]:
        return self.known.accepted + self._own

    def missed(self) -> dict[NodeId, int]:
        """Return the start of this log that each node has recorded, if the log lacks it."""
        missed = {}
        for node, report in self.reports.items():
            start, step = report.recorded.get(self._log_id, 0), report.recorded_steps.get(self._log_id, 0)
            mark = missing_mark(self._history, self.steps, start, step)
            if mark is not None and mark not in self.known.accepted:
                missed[node] = mark
        return missed

    def report_for(self, node: NodeId, *, announces: bool) -> StartsReport:
        """Return the report for another node."""
        announced, known = self._history if announces else (), self.known
        step = self.steps[-1] if self.steps else 0
        return StartsReport(self._log_id, announced, known.peers.get(node, {}), step, known.steps.get(node, {}))

    def advance(self) -> KnownStarts:
        """Return ``known`` with each announced start that follows the recorded one, and with its step."""
        peers, steps = dict(self.known.peers), dict(self.known.steps)
        for node, report in self.reports.items():
            logs, counts = peers.get(node, {}), steps.get(node, {})
            if report.announced and logs.get(report.log_id) in (None, *report.announced):
                peers[node] = {**logs, report.log_id: report.announced[-1]}
                if report.step or report.log_id in counts:
                    steps[node] = {**counts, report.log_id: report.step}
        return replace(self.known, peers=peers, steps=steps)

    def accept_loss(self) -> KnownStarts:
        """Return ``known`` with the missed starts as part of this log's history."""
        missed = sorted(set(self.missed().values()))
        return replace(self.known, accepted=(*self.known.accepted, *missed))
