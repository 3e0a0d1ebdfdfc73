"""Metrics of distributed transactions."""

from __future__ import annotations

import time
from bisect import bisect_left
from functools import cached_property
from typing import TYPE_CHECKING, Any, Final

from orbit_net.telemetry.instruments import gauge, histogram
from orbit_net.telemetry.registry import COUNTING

if TYPE_CHECKING:
    from orbit_net._base.observe.histogram import Histogram
    from orbit_net.observe import TransactionPhase
    from orbit_net.telemetry.registry import Tallies

__all__ = ["INSTRUMENTS", "TransactionMetrics"]

_NODE: Final = ("orbit.node",)

_PHASE: Final = histogram(
    *("orbit.transaction.phase", "s", ("orbit.role", "orbit.phase", "orbit.outcome")),
    "Time from the beginning of a transaction to each of its phases, on coordinators and participants",
)
_DOUBTS: Final = gauge(
    "orbit.transactions.in_doubt", "{vote}", _NODE, "Actors that have voted yes and await the decision"
)
_SINCE: Final = gauge(
    "orbit.transactions.in_doubt_since",
    "s",
    _NODE,
    "Unix time when this process cast or recovered its oldest in-doubt vote; 0 if there is none",
)

INSTRUMENTS: Final = (_PHASE, _DOUBTS, _SINCE)
_COMMIT: Final = (
    ("coordinator", "begin", ""),
    ("coordinator", "prepare", ""),
    ("participant", "vote", "yes"),
    ("participant", "commit", "done"),
    ("coordinator", "decide", "committing"),
    ("coordinator", "end", "committed"),
)


class TransactionMetrics:
    """Records transaction phases, and tracks the in-doubt votes."""

    def __init__(self, tallies: Tallies) -> None:
        self._tallies = tallies
        self._doubts: dict[str, dict[tuple[Any, Any], float]] = {}

    def count(self, event: TransactionPhase) -> None:
        """Count a phase."""
        self._tallies.record(_PHASE, event.role, event.phase, event.outcome, value=event.seconds)
        if event.role != "participant":
            return
        doubts = self._doubts.setdefault(event.node, {})
        for actor in event.participants:
            if event.phase in ("commit", "abort"):
                doubts.pop((event.transaction_id, actor), None)
            elif event.phase == "recover" or event.outcome == "yes":
                doubts.setdefault((event.transaction_id, actor), time.time())
        self._tallies.set(_DOUBTS, event.node, number=len(doubts))
        self._tallies.set(_SINCE, event.node, number=next(iter(doubts.values()), 0))
        if not doubts:  # nodes come and go
            del self._doubts[event.node]

    def count_commit(self, votes: int, seconds: float) -> None:
        """Count the phases of a commit in one step, as :meth:`count` would from its events."""
        begin, prepare, vote, commit, decide, end = self._commit_cells
        place = bisect_left(end.bounds, seconds)
        with COUNTING:
            begin.counts[0] += 1
            prepare.counts[0] += 1
            for cell in (vote, commit):
                cell.counts[place] += votes
                cell.total += votes * seconds
            for cell in (decide, end):
                cell.counts[place] += 1
                cell.total += seconds

    @cached_property
    def _commit_cells(self) -> list[Histogram]:
        return [self._tallies.histograms(_PHASE)[labels] for labels in _COMMIT]

    def forget_open(self) -> None:
        """Drop the in-doubt votes, whose outcome will no longer be observed."""
        self._doubts.clear()
