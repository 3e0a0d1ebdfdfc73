"""What a leader knows about one other log, and how fast it may send to it."""

from __future__ import annotations

from collections import deque
from enum import Enum
from typing import TYPE_CHECKING, Final

from orbit_net._cluster.raft.core import quorum
from orbit_net._cluster.raft.core.messages import AppendEntriesRequest, InstallSnapshot
from orbit_net._cluster.raft.core.quorum import Verdict

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from orbit_net._cluster.raft.core.config import CoreConfig
    from orbit_net._cluster.raft.core.eligibility import QuorumEligibility
    from orbit_net._cluster.raft.core.log import RaftLog
    from orbit_net._cluster.raft.core.messages import AppendEntriesResponse, Message
    from orbit_net._cluster.raft.core.rejected_messages import RejectedMessages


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


class ProgressTracker:
    """What the leader ``node`` knows in its reign, which begins with the next entry of ``log``. Pure, as all here."""

    __slots__ = ("_config", "_log", "_node", "_progress", "_promises", "_refusals", "start")

    def __init__(
        self,
        node: str,
        log: RaftLog,
        progress: Mapping[str, Progress],
        promises: QuorumEligibility,
        refusals: RejectedMessages,
        config: CoreConfig,
    ) -> None:
        self._node = node
        self.start = log.last_index + 1
        """The first entry of its own."""
        self._log = log
        self._progress = progress
        self._promises = promises
        self._refusals = refusals
        self._config = config

    # --- majorities ------------------------------------------------------------------------------

    def stored(self) -> int:
        """Return the last index that a majority has on its disks."""
        matches = {peer: progress.match for peer, progress in self._progress.items() if progress.admitted}
        # The leader writes while the others do (thesis §10.2.1): its own copy counts when it is on its disk.
        matches[self._node] = self._log.stable
        return quorum.agreed(self._log.membership, matches)

    def answered(self, latest: int) -> int:
        """Return the last round of heartbeats that a majority has answered; the leader itself has the ``latest``."""
        answered = {peer: progress.acked for peer, progress in self._progress.items() if progress.admitted}
        answered[self._node] = latest
        return quorum.agreed(self._log.membership, answered)

    def is_heard(self) -> bool:
        """Whether a majority has answered since this was asked last (thesis §6.2)."""
        heard = {peer for peer, progress in self._progress.items() if progress.active}
        for progress in self._progress.values():
            progress.active = False
        return self._agree(heard)

    def _agree(self, members: set[str]) -> bool:
        """Whether ``members`` and the leader are enough to decide, though some of them may be newcomers."""
        votes = dict.fromkeys(members | {self._node}, True)
        counted = self._promises.weigh(votes, self._log.voters)
        return quorum.verdict(self._log.membership, counted) is Verdict.WON

    # --- newcomers -------------------------------------------------------------------------------

    def hear(self, response: AppendEntriesResponse) -> bool:
        """Take note of which log a member has, and whether its word counts.

        Returns False for an answer that is late, or about entries that there are not.
        """
        progress = self._progress[response.sender]
        last = self._log.last_index
        if response.match > last:
            self._refusals.add(response.sender, f"has {response.match} entries, and its leader has {last}")
            return False
        if progress.told and response.log_id == progress.log_id and not response.newcomer:
            return True  # as nearly always: nothing is new about it
        if not progress.identify(response.log_id, last + 1, newcomer=response.newcomer):
            return False
        # Where this leader is the first of all, nobody else can have heard a promise of a log that is new to it.
        if not response.newcomer or (self.start == 1 and not progress.gone):
            progress.admit(told=not response.newcomer)
        self._promises.update(response.sender, newcomer=not progress.admitted)
        return True

    def admit_newcomers(self) -> bool:
        """Count the word of those who have caught up; return whether another entry is needed to find out.

        B and N have committed an entry that A lacks, and N loses its disk: with its vote, A would be elected. Or N has
        promised its vote to A, and forgets that it must not follow this leader any more. So there has to be an entry
        that was appended after the new log was heard, that a majority without N has, and N too. Whoever lacks it is not
        elected: those refuse, and so does N. And whoever has it lacks nothing that N may have forgotten.
        """
        for peer in self._promises.newcomers:
            progress = self._progress.get(peer)
            if progress is None:
                self._promises.update(peer, newcomer=False)
                continue
            if progress.proof > self._log.last_index:
                return True
            holders = {other for other, one in self._progress.items() if one.match >= progress.proof}
            if peer in holders and self._log.stable >= progress.proof and self._agree(holders):
                progress.admit(told=False)
                self._promises.update(peer, newcomer=False)
        return False

    # --- changes of the members ------------------------------------------------------------------

    @property
    def obstacle(self) -> str | None:
        """Why the members must not change now, or None (thesis §4.1 and its erratum)."""
        log = self._log
        if log.commit < self.start:
            return "nothing of this term is committed yet"
        pending = log.membership_index > log.commit or log.membership.joint
        return "the last change of the members is not committed yet" if pending else None

    def has_caught_up(self, peer: str) -> bool:
        """Whether a member has about everything that the leader has, and its word counts."""
        progress = self._progress.get(peer)
        if progress is None or not progress.admitted or progress.state is not Replication.REPLICATE:
            return False
        return progress.match + self._config.max_entries >= self._log.last_index


class Replicator:
    """The leader ``node`` of ``term``: what each member in ``progress`` may be sent now. Pure, as the core is."""

    __slots__ = ("_config", "_due", "_log", "_node", "_progress", "_seen", "_term")

    def __init__(
        self, node: str, term: int, log: RaftLog, progress: Mapping[str, Progress], config: CoreConfig
    ) -> None:
        self._node = node
        self._term = term
        self._log = log
        self._progress = progress
        self._config = config
        self._seen = 0  # the commit index at the last tick
        self._due = 0  # one that every member has to know by now

    def fall_due(self, *, at_once: bool = False) -> bool:
        """Have the members told of what is committed, if entries have not told them; return whether there is news.

        To be called at each tick: what was committed by the last one is due. A commit is no use to anybody but the
        state machines of the others. Told at once, it would cost as many messages as the entry did, and where one entry
        follows the other the next one says the same.
        """
        before, commit = self._due, self._log.commit
        self._due, self._seen = commit if at_once else self._seen, commit
        return self._due > before

    def heartbeats(self, round_: int) -> Iterator[Message]:
        """Yield a request without entries for every member, of the round ``round_``.

        It goes out whatever the member's window is: to be heard is what keeps it from an election. It names the entry
        before what is sent next, so that a member that lost what was sent ahead says so in its answer. While a snapshot
        is on its way, or what it would name is compacted, it names the beginning of the log, where all logs agree.
        """
        log = self._log
        for peer, progress in self._progress.items():
            prev = progress.next - 1
            term = None if progress.state is Replication.SNAPSHOT else log.term(prev)
            if term is None:
                if progress.state is not Replication.SNAPSHOT:
                    # What was sent last is compacted, so no heartbeat can find out whether it was lost. Nobody has to
                    # know: what comes after it takes a snapshot in any case.
                    progress.probe()
                prev = term = 0
            # Not further than ``prev``: behind it the member may have what another leader left, which is not committed.
            commit = min(log.commit, prev)
            yield AppendEntriesRequest(
                self._term, self._node, peer, prev, term, (), commit, round_, progress.admitted_log
            )

    def appends(self, round_: int) -> Iterator[Message]:
        """Yield everything that the members' windows have room for: entries, a commit index that is due, a snapshot."""
        for peer, progress in self._progress.items():
            while not progress.paused:
                message = self._next(peer, progress, round_)
                if message is not None:
                    yield message
                # Entries come in several requests; a commit index or a snapshot is said once.
                if not (isinstance(message, AppendEntriesRequest) and message.entries):
                    break

    def _next(self, peer: str, progress: Progress, round_: int) -> Message | None:
        log = self._log
        prev = progress.next - 1
        term = log.term(prev)
        if term is None:
            return self._snapshot(peer, progress, round_)
        entries = log.batch(progress.next, self._config.max_entries, self._config.max_bytes)
        # That it is there at all, a member hears by heartbeats.
        if not entries and progress.sent_commit >= self._due:
            return None
        progress.sent_commit = log.commit
        if entries:
            progress.sent(entries[-1].index)
        return AppendEntriesRequest(
            self._term, self._node, peer, prev, term, entries, log.commit, round_, progress.admitted_log
        )

    def _snapshot(self, peer: str, progress: Progress, round_: int) -> Message | None:
        """What the member needs next is compacted (§7). One that does not answer is not sent snapshots."""
        if not progress.active:
            return None
        snapshot = self._log.snapshot
        progress.sent_snapshot(snapshot.index)
        return InstallSnapshot(self._term, self._node, peer, snapshot, round_)
