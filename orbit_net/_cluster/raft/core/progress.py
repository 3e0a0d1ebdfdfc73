"""What a leader knows about one other log, and how fast it may send to it."""

from __future__ import annotations

from collections import deque
from enum import Enum
from typing import Final

_SNAPSHOT_TIMEOUTS: Final = 20
"""Election timeouts without a word of a snapshot; a transport that sees it fail says so earlier."""


class Replication(Enum):
    """How entries go to a member.

    PROBE ──acknowledged──▶ REPLICATE
      ▲ ◀──rejected, unreachable──┘ │
      └──installed, unreachable── SNAPSHOT ◀──what it needs is compacted── (either)
    """

    PROBE = "probe"
    """One request at a time, to find where the logs agree."""
    REPLICATE = "replicate"
    """A window of requests, sent before the earlier ones are answered."""
    SNAPSHOT = "snapshot"
    """Nothing, until the snapshot is installed."""


class Progress:
    """The state of one member in the eyes of the leader.

    Invariants: ``0 <= match < next``; entries up to ``match`` are durable at the member. ``window`` is the number of
    requests with entries that may be unanswered.
    """

    __slots__ = (
        "acked",
        "active",
        "admitted",
        "gone",
        "heard",
        "inflight",
        "log_id",
        "match",
        "next",
        "pending_snapshot",
        "proof",
        "sent_commit",
        "state",
        "stuck",
        "told",
        "window",
    )

    def __init__(self, next_index: int, window: int, match: int = 0) -> None:
        self.match = match
        self.next = next_index
        self.window = window
        self.state = Replication.PROBE
        self.active = False
        """Whether anything was heard since the last look (check-quorum)."""
        self.heard = 0
        """Up to where a member said yes that promises nothing: it decides what is sent next, and nothing else."""
        self.acked = 0
        """The last round of heartbeats that the member has answered."""
        self.sent_commit = 0
        self.inflight: deque[int] = deque()
        """The last index of each unanswered request with entries, rising; at most one while probing."""
        self.pending_snapshot = 0
        self.stuck = 0
        """Ticks since the snapshot was sent, or was known to be on its way."""
        self.log_id = 0
        """Which log all this is about; 0 before it has answered."""
        self.gone: frozenset[int] = frozenset()
        """The logs that the member had before, and has lost."""
        self.admitted = False
        """Whether the word of that log counts."""
        self.proof = 0
        """The first entry that was appended after that log was heard."""
        self.told = False
        """Whether the member knows that."""

    @property
    def paused(self) -> bool:
        """Whether nothing but heartbeats may be sent."""
        if self.state is Replication.REPLICATE:
            return len(self.inflight) >= self.window
        return self.state is Replication.SNAPSHOT or bool(self.inflight)

    def identify(self, log_id: int, next_entry: int, *, newcomer: bool) -> bool:
        """Take note of which log has answered; return False for a late answer of one that is gone.

        Nothing is known of a new log, whatever the one before had acknowledged. 0 is an answer that does not say.
        """
        if log_id in (0, self.log_id):
            return True
        if log_id in self.gone or (self.log_id and not newcomer):
            return False
        if self.log_id:
            self.gone |= {self.log_id}
            self.match = self.heard = self.acked = 0
            self.admitted = self.told = False
            self.probe()
        self.log_id, self.proof = log_id, next_entry
        return True

    def admit(self, *, told: bool) -> None:
        """Count the member's word from now on; unless it was told so, the next request does that, and is due now."""
        if not (told or self.admitted):
            self.sent_commit = -1
        self.admitted = True
        self.told = self.told or told

    @property
    def admitted_log(self) -> int:
        """What a request has to say about that."""
        return self.log_id if self.admitted and not self.told else 0

    def sent(self, last_index: int) -> None:
        """Take note of a request with entries up to ``last_index``."""
        self.inflight.append(last_index)
        if self.state is Replication.REPLICATE:
            self.next = last_index + 1

    def sent_snapshot(self, index: int) -> None:
        """Take note of a snapshot on its way."""
        self.state = Replication.SNAPSHOT
        self.inflight.clear()
        self.pending_snapshot = index
        self.stuck = 0

    def acknowledge(self, match: int) -> bool:
        """Take note that the logs agree up to ``match``; return whether that is news."""
        if match < self.match:
            return False  # answers overtake each other; what was durable once stays so
        news = match > self.match
        self.match = match
        self.heard = 0
        if self.state is Replication.PROBE or (self.state is Replication.SNAPSHOT and match >= self.pending_snapshot):
            self.state = Replication.REPLICATE
            self.inflight.clear()
            self.next = match + 1
        elif self.state is Replication.REPLICATE:
            self.next = max(self.next, match + 1)
            while self.inflight and self.inflight[0] <= match:
                self.inflight.popleft()
        else:
            # An older request was answered while the snapshot travels: it is still needed.
            self.next = max(self.next, match + 1)
        return news

    def follow(self, index: int) -> None:
        """Take note of a yes up to ``index`` that promises nothing: send on, and count nothing."""
        self.heard = max(self.heard, index)
        if self.state is Replication.PROBE:
            self.state = Replication.REPLICATE
            self.inflight.clear()
        self.next = max(self.next, index + 1)
        while self.inflight and self.inflight[0] <= index:
            self.inflight.popleft()

    def reject(self, rejected: int, hint: int) -> bool:
        """Take note that the log differs at ``rejected`` and may agree at ``hint``; return whether that was current."""
        if self.state is Replication.REPLICATE:
            if rejected <= self.match:
                return False  # a delayed answer: what it denies was acknowledged since
            self.probe()
            return True
        # While probing, one request is out, and a refusal of any other place is an answer to an earlier one: to step
        # back for it again would send what the member has long had.
        if self.state is Replication.SNAPSHOT or rejected != self.next - 1:
            return False
        self.next = max(min(rejected, hint + 1), self.match + 1)
        self.inflight.clear()
        return True

    def probe(self) -> None:
        """Look for the place where the logs agree again, from what is known for certain."""
        self.next = max(self.match, self.heard) + 1
        self.state = Replication.PROBE
        self.inflight.clear()
        self.pending_snapshot = 0

    def give_up_snapshot(self, election_ticks: int) -> bool:
        """Let one tick pass; return whether a snapshot was on its way for so long that it is taken for lost."""
        if self.state is not Replication.SNAPSHOT:
            return False
        self.stuck += 1
        if self.stuck < _SNAPSHOT_TIMEOUTS * election_ticks:
            return False
        self.probe()
        return True

    def __repr__(self) -> str:
        busy = f", {len(self.inflight)} in flight" if self.inflight else ""
        return f"<Progress {self.state.value} match {self.match} next {self.next}{busy}>"
