"""Connects the check of exceptions from ``apply`` to a node's log, clock and transport. See ``core/outcomes.py``."""

from __future__ import annotations

from typing import TYPE_CHECKING, TypeAlias

from orbit_net._base.aio.backend import clock
from orbit_net._transports.raft.core.outcome_history import OutcomeHistory
from orbit_net._transports.raft.core.outcome_survey import OutcomeSurvey
from orbit_net._transports.raft.core.outcomes import SURVEY, OutcomeCheck, OutcomeReport
from orbit_net.errors import StateMachineFailed

if TYPE_CHECKING:
    from collections.abc import Callable, Set

    from orbit_net._transports.raft.core.outcomes import Conflict, OutcomeQuery, Verdict
    from orbit_net._transports.raft.core.raft import RaftCore


def check_not_skipped(conflict: Conflict) -> None:
    """Raise :class:`StateMachineFailed` if the node has gone on without the command, so that its state is wrong."""
    if conflict.was_skipped:
        raise StateMachineFailed(
            f"apply() raised an exception at Raft entry {conflict.index} on this node, but not on "
            f"{conflict.witness}, which has reported that late. This node's state and snapshots lack the command: "
            "remove the cause, and start it with an empty Raft log and a new state"
        )


SendQuery: TypeAlias = "Callable[[OutcomeQuery, OutcomeExchange], None]"


class OutcomeExchange:
    """Queries the voters about this node's exceptions, and responds to their queries. ``wake`` requests a turn.

    ``is_witness`` is false for a node without a state machine, whose successes mean nothing. ``send`` sends a query.
    It is None if the transport cannot, and every exception is then unconfirmed.

    Attributes:
        surveyed: The last entry that a voter had applied when the survey ended, or None before that.
    """

    def __init__(
        self, core: RaftCore, timeout: float, *, is_witness: bool, wake: Callable[[], None], send: SendQuery | None
    ) -> None:
        self.timeout = timeout
        self.history = OutcomeHistory(core.id)
        self.send = send
        self.surveyed: int | None = None
        self._core = core
        self._has_started_empty = not core.log.last_index
        self._survey: OutcomeSurvey | None = None
        self._is_witness = is_witness
        self._wake = wake
        self._clock = clock()
        self._check = OutcomeCheck(core.id, timeout)
        self._error: Exception | None = None
        self._held: dict[str, tuple[int, Callable[[OutcomeReport], None]]] = {}
        """By sender, the latest query about an entry that this node has not reached."""
        self._find_known_from()

    def _find_known_from(self) -> None:
        # An earlier run has applied at most this log. If it had another log, then at most what this one has caught up.
        if self.history.known_from is None and self._is_witness and not self._core.newcomer:
            self.history.known_from = self._core.log.last_index + 1

    def _voters(self) -> Set[str]:
        core = self._core
        if self.send is None:
            return frozenset()
        # The log of a node that is catching up may not list the leader yet.
        voters = core.log.voters if core.leader is None else core.log.voters | {core.leader}
        return voters - core.eligibility.logless

    # --- for the applier and the driver ----------------------------------------------------------

    @property
    def conflict(self) -> Conflict | None:
        """The report that stops this node, if there is one."""
        return self._check.conflict

    def remember(self, conflict: Conflict | None) -> None:
        """Take the conflict that has stopped an earlier run."""
        self._check.earlier = conflict

    def survey(self, index: int) -> bool:
        """Return whether the survey has ended. The first call starts it, before the command at ``index``."""
        if self.surveyed is None and self._survey is None:
            self._find_known_from()
            known_from = self.history.known_from
            has_missed_nothing = self._has_started_empty and known_from is not None and index >= known_from
            if has_missed_nothing or not self._is_witness:
                self._end_survey(0)
            else:
                self._survey = OutcomeSurvey(self._core.id, self.timeout, self._clock())
        survey = self._survey
        if survey is not None:
            voters, now = self._voters(), self._clock()
            if survey.is_complete(voters, self._core.leader, now):
                self.history.bind(survey.raised)
                self._end_survey(survey.last)
            elif self.send is not None:
                for query in survey.queries(voters, now):
                    self.send(query, self)
        return self.surveyed is not None

    def _end_survey(self, last: int) -> None:
        self.surveyed = last
        self._survey = None
        if self._check.earlier is not None:
            self.history.unbind(self._check.earlier.index)

    def start(self, index: int, error: Exception) -> None:
        """Start the check of an exception."""
        self._error = error
        self._check.start(index, self._voters(), self._clock())

    def verdict(self) -> Verdict:
        """Return whether the node may continue after that exception."""
        verdict = self._check.verdict(self._core.leader, self._clock())
        if self._check.awaited is None:
            self._error = None
        return verdict

    def poll(self, applied: int) -> bool:
        """Send the reports and queries that are due, and return whether there was a query. Call this in each turn.

        Raises :class:`StateMachineFailed` if the node must stop.
        """
        if self.history.known_from is None:  # checked inline: this is the hot path
            self._find_known_from()
        if self._held:
            for sender, (index, reply) in list(self._held.items()):
                if (report := self.history.report(index, applied)) is not None:
                    del self._held[sender]
                    reply(report)
        if not self._check.is_active:
            return False
        self._raise_conflict()
        if self.send is None:
            return False
        queries = self._check.queries(self._voters(), self._core.leader, self._clock())
        for query in queries:
            self.send(query, self)
        return bool(queries)

    def _raise_conflict(self) -> None:
        conflict = self._check.conflict
        if conflict is None:
            return
        check_not_skipped(conflict)
        raise StateMachineFailed(
            f"apply() raised {type(self._error).__name__} at Raft entry {conflict.index} on this node, but not on "
            f"{conflict.witness}. Remove the cause, such as older code or a locked database, and restart this node: "
            f"it then applies the command. If it should have raised on {conflict.witness} too, fix that node instead, "
            "and delete .conflict.json in this node's Raft log"
        ) from self._error

    # --- for the service and the transport -------------------------------------------------------

    def receive_query(self, query: OutcomeQuery, reply: Callable[[OutcomeReport], None]) -> None:
        """Respond to an authenticated node, once this one has reached the entry."""
        self._held[query.sender] = query.index, reply
        self._wake()

    def receive(self, report: OutcomeReport) -> None:
        """Process the response to a query."""
        if report.index != SURVEY:
            self._check.receive(report)
        elif self._survey is not None:
            self._survey.receive(report)
        self._wake()

    def link_failed(self, query: OutcomeQuery, *, is_refusal: bool) -> None:
        """Report that a query has failed, or that its target refuses it, as a node of Orbit-RS does."""
        if is_refusal:
            last = self._core.log.commit
            self.receive(OutcomeReport(query.target, query.index, last, known_from=last + 1))
            return
        if query.index != SURVEY:
            self._check.report_unreachable(query.target)
        elif self._survey is not None:
            self._survey.report_unreachable(query.target)
        self._wake()
