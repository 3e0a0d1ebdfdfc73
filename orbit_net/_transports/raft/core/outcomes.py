"""Decides, without I/O or a clock, whether an exception of ``apply`` is a command's result or a fault of one replica.

A command that raises on every replica is invalid input, and must stop none. A replica on which it alone raises lacks
the command, and must not serve. So a replica that gets an exception pauses, and queries the voters:

- If one of them has applied the entry without an exception, the replica stops.
- Otherwise it continues, once they have responded or ``timeout`` has passed.

A voter that misses a timeout is *absent*, and is not awaited until it responds again. The leader is always awaited. If
no voter has confirmed the exception, the queries go on in the background, and a late report still stops the replica.

Voters respond from their history (see ``outcome_history``). A replica that has stopped keeps the report on its disk.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto
from math import inf
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Set

SURVEY: Final = 0
"""The index of a query for all of a node's exceptions, which gets an immediate response (see ``outcome_survey``)."""
_MAX_DOUBTS: Final = 1_000
"""The unconfirmed exceptions that are checked in the background. The oldest are kept, as later ones may follow them."""
ATTEMPTS: Final = 4
"""Queries to an awaited voter within one timeout."""


@dataclass(frozen=True, slots=True)
class OutcomeQuery:
    """A request for the outcome of ``apply`` at ``index``. The response waits until ``target`` has got there."""

    sender: str
    target: str
    index: int


@dataclass(frozen=True, slots=True)
class OutcomeReport:
    """The outcomes of the entries from ``index`` to ``last`` on ``sender``.

    Those in ``raised`` have raised an exception. Of the others, those from ``known_from`` on have succeeded.
    The response to a survey shows no success: only its exceptions from ``known_from`` on count.
    """

    sender: str
    index: int
    last: int
    known_from: int
    raised: frozenset[int] = frozenset()


class Verdict(Enum):
    """The state of the check of an exception that no voter contradicts."""

    PENDING = auto()
    CONFIRMED = auto()
    UNCONFIRMED = auto()


@dataclass(frozen=True, slots=True)
class Conflict:
    """``witness`` has applied the entry at ``index``, which has raised here. ``was_skipped`` if this node went on."""

    index: int
    witness: str
    was_skipped: bool = False


@dataclass(slots=True)
class _Doubt:
    index: int
    unanswered: set[str]
    deadline: float
    has_answer: bool = False
    is_confirmed: bool = False


class OutcomeCheck:
    """Compares the exceptions of ``node`` with the voters' reports. ``timeout`` limits the wait for each.

    Attributes:
        conflict: Set if the node must stop.
        awaited: The exception at which the node is paused.
        earlier: The conflict that has stopped an earlier run. Its witness may have restarted since.
    """

    def __init__(self, node: str, timeout: float) -> None:
        self.conflict: Conflict | None = None
        self.awaited: _Doubt | None = None
        self.earlier: Conflict | None = None
        self._node = node
        self._timeout = timeout
        self._unconfirmed: list[_Doubt] = []
        self._absent: set[str] = set()
        self._reports: dict[str, OutcomeReport] = {}
        self._asked: dict[str, tuple[int, float]] = {}  # the index and the time of the last query

    @property
    def is_active(self) -> bool:
        """Whether :meth:`queries` may return any, or there is a conflict."""
        return bool(self.awaited or self._unconfirmed or self.conflict)

    def start(self, index: int, voters: Set[str], now: float) -> None:
        """Start the check of an exception at ``index``."""
        peers = set(voters) - {self._node}
        self.awaited = doubt = _Doubt(index, peers, now + self._timeout)
        if self.earlier is not None and self.earlier.index == index:
            self.conflict = self.earlier
        for peer in sorted(peers & self._reports.keys()):
            self._compare(doubt, self._reports[peer])

    def receive(self, report: OutcomeReport) -> None:
        """Process a voter's report. It may be late or a duplicate."""
        self._absent.discard(report.sender)
        self._reports[report.sender] = report
        for doubt in self._doubts():
            self._compare(doubt, report)
        self._unconfirmed = [doubt for doubt in self._unconfirmed if doubt.unanswered and not doubt.is_confirmed]

    def _doubts(self) -> list[_Doubt]:
        return self._unconfirmed if self.awaited is None else [*self._unconfirmed, self.awaited]

    def _compare(self, doubt: _Doubt, report: OutcomeReport) -> None:
        if report.sender not in doubt.unanswered or not report.index <= doubt.index <= report.last:
            return
        doubt.unanswered.remove(report.sender)
        doubt.has_answer = True
        if doubt.index in report.raised:
            doubt.is_confirmed = True
        elif doubt.index >= report.known_from:
            was_skipped = doubt is not self.awaited  # the node has stopped waiting for this report
            self.conflict = self.conflict or Conflict(doubt.index, report.sender, was_skipped)

    def report_unreachable(self, peer: str) -> None:
        """Record that a query to ``peer`` has failed."""
        self._absent.add(peer)

    def _needed(self, doubt: _Doubt, leader: str | None) -> set[str]:
        """Return the voters for which the node still waits."""
        present = {peer for peer in doubt.unanswered if peer == leader or peer not in self._absent}
        return present if present or doubt.has_answer else doubt.unanswered

    def verdict(self, leader: str | None, now: float) -> Verdict:
        """Return whether the node may continue after the awaited exception. If so, that is no longer awaited."""
        doubt = self.awaited
        assert doubt is not None
        if self.conflict is not None or (self._needed(doubt, leader) and now < doubt.deadline):
            return Verdict.PENDING
        self.awaited = None
        self._absent |= doubt.unanswered
        if doubt.is_confirmed:
            return Verdict.CONFIRMED
        if doubt.unanswered and len(self._unconfirmed) < _MAX_DOUBTS:
            self._unconfirmed.append(doubt)
        return Verdict.UNCONFIRMED

    def queries(self, voters: Set[str], leader: str | None, now: float) -> list[OutcomeQuery]:
        """Return the queries that are due. An absent voter gets one in each timeout."""
        due = []
        for peer in sorted(voters - {self._node}):
            index = self._due_index(peer, leader, now)
            if index is not None:
                self._asked[peer] = index, now
                due.append(OutcomeQuery(self._node, peer, index))
        return due

    def _due_index(self, peer: str, leader: str | None, now: float) -> int | None:
        index, asked_at = self._asked.get(peer, (0, -inf))
        doubt = self.awaited
        if doubt is not None and peer in self._needed(doubt, leader):
            return doubt.index if index != doubt.index or now - asked_at >= self._timeout / ATTEMPTS else None
        if now - asked_at < self._timeout:
            return None
        return next((doubt.index for doubt in self._doubts() if peer in doubt.unanswered), None)
