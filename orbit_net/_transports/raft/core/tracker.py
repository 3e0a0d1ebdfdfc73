"""The Raft leader's view of its followers: replication progress, flow control and quorum tracking."""

from __future__ import annotations

from collections import deque
from dataclasses import replace
from enum import Enum
from typing import TYPE_CHECKING, Final

from orbit_net._transports.raft.core import quorum
from orbit_net._transports.raft.core.cluster_id import with_id
from orbit_net._transports.raft.core.messages import AppendEntriesRequest, InstallSnapshot
from orbit_net._transports.raft.core.quorum import Verdict
from orbit_net._transports.raft.core.restored_id import is_provisional

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from orbit_net._transports.common.feature_settings import CoreConfig
    from orbit_net._transports.raft.core.eligibility import QuorumEligibility
    from orbit_net._transports.raft.core.log import RaftLog
    from orbit_net._transports.raft.core.messages import AppendEntriesResponse, Message, Snapshot
    from orbit_net._transports.raft.core.rejected_messages import RejectedMessages


_SNAPSHOT_TIMEOUTS: Final = 20
"""Election timeouts after which a snapshot without progress counts as lost. The transport can report it sooner."""


class Replication(Enum):
    """The replication state of a follower.

    PROBE ──acknowledged──▶ REPLICATE
      ▲ ◀──rejected, unreachable──┘ │
      └──installed, unreachable── SNAPSHOT ◀──next entry is compacted── (either)
    """

    PROBE = "probe"
    """One request at a time, to find the match index."""
    REPLICATE = "replicate"
    """Requests are pipelined, up to the window."""
    SNAPSHOT = "snapshot"
    """No entries are sent until the snapshot is installed."""


class Progress:
    """The leader's record of one follower.

    Invariants: ``0 <= match < next``, and entries up to ``match`` are durable on the follower. ``window`` is the
    maximum number of unacknowledged requests with entries.
    """

    __slots__ = (
        "acked",
        "active",
        "admitted",
        "awaits",
        "gone",
        "heard",
        "inflight",
        "log_id",
        "log_round",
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
        """Whether the follower has responded since the last quorum check."""
        self.heard = 0
        """The last index acknowledged by a logless follower. It only determines what is sent next."""
        self.acked = 0
        """The last heartbeat round that the follower has acknowledged."""
        self.sent_commit = 0
        self.awaits = 0
        """A commit index for which a caller on the follower waits."""
        self.inflight: deque[int] = deque()
        """The last index of each unacknowledged request, ascending. At most one while probing."""
        self.pending_snapshot = 0
        self.stuck = 0
        """Ticks since the snapshot was sent or last reported as in progress."""
        self.log_id = 0
        """The ID of the follower's log, or 0 before its first response."""
        self.log_round = 0
        """The heartbeat round in which the leader learned that ID. An earlier log cannot respond to a later round."""
        self.gone: frozenset[int] = frozenset()
        """IDs of the follower's earlier, lost logs."""
        self.admitted = False
        """Whether the follower counts towards quorums."""
        self.proof = 0
        """The index of the first entry appended after the leader learned this log ID."""
        self.told = False
        """Whether the follower knows that it is admitted, and did not last report that it is restoring a snapshot."""

    @property
    def paused(self) -> bool:
        """Whether nothing but heartbeats may be sent."""
        if self.state is Replication.REPLICATE:
            return len(self.inflight) >= self.window
        return self.state is Replication.SNAPSHOT or bool(self.inflight)

    def identify(self, response: AppendEntriesResponse, next_entry: int, round_: int) -> bool:
        """Record the log ID of a response in the round ``round_``. Returns False for a delayed one from a lost log.

        Another log ID resets all progress. It may be that of a former log, whose volume was missing for one start.
        0 means that the response has no ID.
        """
        log_id = response.log_id
        if log_id in (0, self.log_id):
            return True
        is_former = log_id in self.gone or (self.log_id and not response.newcomer)
        # The rejection of a request from an earlier term names no index, and repeats a round of that term.
        is_recent = (response.success or response.rejected) and response.context > self.log_round
        if is_former and not is_recent:
            return False
        if self.log_id:
            self.gone |= {self.log_id}
            self.match = self.heard = self.acked = 0
            self.admitted = self.told = False
            self.probe()
        self.log_id, self.log_round, self.proof = log_id, round_, next_entry
        return True

    def admit(self, *, told: bool) -> None:
        """Count the follower towards quorums. Unless ``told``, schedule a request that notifies it."""
        if not (told or self.admitted):
            self.sent_commit = -1
        self.admitted = True
        self.told = told

    @property
    def admitted_log(self) -> int:
        """The value of ``admitted_log`` for the next request."""
        return self.log_id if self.admitted and not self.told else 0

    def sent(self, last_index: int) -> None:
        """Record a sent request with entries up to ``last_index``."""
        self.inflight.append(last_index)
        if self.state is Replication.REPLICATE:
            self.next = last_index + 1

    def sent_snapshot(self, index: int) -> None:
        """Record that a snapshot at ``index`` is being sent."""
        self.state = Replication.SNAPSHOT
        self.inflight.clear()
        self.pending_snapshot = index
        self.stuck = 0

    def acknowledge(self, match: int) -> bool:
        """Record that the logs match up to ``match``, and return whether the match index advanced."""
        if match < self.match:
            return False  # a reordered response
        advanced = match > self.match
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
            # The response is to an older request, so the snapshot is still needed.
            self.next = max(self.next, match + 1)
        return advanced

    def follow(self, index: int) -> None:
        """Record a logless follower's acknowledgement up to ``index``: keep sending, but do not count it."""
        self.heard = max(self.heard, index)
        if self.state is Replication.PROBE:
            self.state = Replication.REPLICATE
            self.inflight.clear()
        self.next = max(self.next, index + 1)
        while self.inflight and self.inflight[0] <= index:
            self.inflight.popleft()

    def reject(self, rejected: int, hint: int) -> bool:
        """Record a rejection at ``rejected`` with a match ``hint``. Returns False if the rejection is stale."""
        if self.state is Replication.REPLICATE:
            if rejected <= self.match:
                return False  # delayed: that index has since been acknowledged
            self.probe()
            return True
        # While probing, only one request is outstanding, so a rejection of any other index is stale.
        if self.state is Replication.SNAPSHOT or rejected != self.next - 1:
            return False
        self.next = max(min(rejected, hint + 1), self.match + 1)
        self.inflight.clear()
        return True

    def start_over(self, rejected: int, hint: int) -> None:
        """Discard the match index of a follower that lacks what it has acknowledged, as on an older copy of its log.

        If the rejection was only reordered, the next probe restores the match index.
        """
        self.match = 0
        self.probe()
        self.next = min(rejected, hint + 1)

    def probe(self) -> None:
        """Return to probing, from the last acknowledged index."""
        self.next = max(self.match, self.heard) + 1
        self.state = Replication.PROBE
        self.inflight.clear()
        self.pending_snapshot = 0

    def lose_requests(self) -> None:
        """Record that the requests in flight are lost.

        A probe keeps its place. A new leader's ``match`` is 0, and a probe from there would send the whole snapshot.
        """
        if self.state is Replication.PROBE:
            self.inflight.clear()
        else:
            self.probe()

    def give_up_snapshot(self, election_ticks: int) -> bool:
        """Advance by one tick, and return whether the pending snapshot has timed out."""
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
    """Quorum decisions over the followers' progress, for one term of the leader ``node``."""

    __slots__ = ("_config", "_eligibility", "_first_logs", "_log", "_node", "_progress", "_rejected_messages", "start")

    def __init__(
        self,
        node: str,
        log: RaftLog,
        progress: Mapping[str, Progress],
        eligibility: QuorumEligibility,
        rejected_messages: RejectedMessages,
        config: CoreConfig,
    ) -> None:
        self._node = node
        self.start = log.last_index + 1
        """The index of the first entry of this term."""
        self._log = log
        self._progress = progress
        self._eligibility = eligibility
        self._rejected_messages = rejected_messages
        self._config = config
        self._first_logs: dict[str, int] = {}
        """The first log ID of each follower. It outlasts a removal, after which the node may return with a new log."""

    # --- majorities ------------------------------------------------------------------------------

    def stored(self) -> int:
        """Return the highest index that a majority has persisted."""
        matches = {peer: progress.match for peer, progress in self._progress.items() if progress.admitted}
        # The leader writes in parallel with its followers (thesis §10.2.1), so its copy counts once it is stable.
        matches[self._node] = self._log.stable
        return quorum.agreed(self._log.membership, matches)

    def answered(self, latest: int) -> int:
        """Return the last heartbeat round that a majority has acknowledged. The leader counts as ``latest``."""
        answered = {peer: progress.acked for peer, progress in self._progress.items() if progress.admitted}
        answered[self._node] = latest
        return quorum.agreed(self._log.membership, answered)

    def is_heard(self) -> bool:
        """Return whether a majority has responded since the previous call (check-quorum, thesis §6.2)."""
        heard = {peer for peer, progress in self._progress.items() if progress.active}
        for progress in self._progress.values():
            progress.active = False
        return self._agree(heard)

    def _agree(self, members: set[str]) -> bool:
        """Return whether ``members`` and the leader form a quorum, discounting newcomers."""
        votes = dict.fromkeys(members | {self._node}, True)
        counted = self._eligibility.weigh(votes, self._log.voters)
        return quorum.verdict(self._log.membership, counted) is Verdict.WON

    def all_voters_have(self, index: int) -> bool:
        """Return whether every voter that persists a log has stored the entry at ``index``."""
        others = self._log.membership.voters - self._eligibility.logless - {self._node}
        return self._log.stable >= index and all(self._progress[peer].match >= index for peer in others)

    def successor(self) -> str | None:
        """Return the voter that can take over soonest: connected, not restoring, furthest, and heard most recently."""
        # A trusted Orbit-RS node counts towards quorums, but cannot be told to start an election.
        voters = self._log.membership.voters - self._eligibility.discounted - self._config.trusted
        ranks = []
        for peer, one in self._progress.items():
            if peer in voters:
                can_serve = one.told and one.match >= self._log.commit
                ranks.append((one.state is Replication.REPLICATE, can_serve, one.match, one.acked, peer))
        return max(ranks)[-1] if ranks else None

    # --- newcomers -------------------------------------------------------------------------------

    def hear(self, response: AppendEntriesResponse, round_: int) -> bool:
        """Record a follower's log ID and whether it counts towards quorums. ``round_`` is the current round.

        Returns False if the response is stale or acknowledges entries that do not exist.
        """
        progress = self._progress[response.sender]
        last = self._log.last_index
        if response.match > last:
            self._rejected_messages.add(
                response.sender, f"acknowledged index {response.match}, but the log ends at {last}"
            )
            return False
        if progress.told and response.log_id == progress.log_id and not response.newcomer:
            return True  # the common case
        if not progress.identify(response, last + 1, round_):
            return False
        if progress.log_id:
            self._first_logs.setdefault(response.sender, progress.log_id)
        # Under the cluster's first leader, a member's first log cannot have replaced one that acknowledged anything.
        is_first_log = self._first_logs.get(response.sender, 0) == progress.log_id
        if not response.newcomer or progress.admitted or (self.start == 1 and is_first_log):
            progress.admit(told=not response.newcomer)
        self._eligibility.update(response.sender, newcomer=not progress.admitted)
        return True

    def admit_newcomers(self) -> bool:
        """Admit the newcomers that have caught up. Returns whether a new entry is needed to decide.

        A node N that lost its disk may have lost an entry that it helped to commit, or a vote for a newer leader. So N
        is admitted only once an entry appended after its new log was seen is stored both on N and on a majority without
        N. Any node that lacks this entry cannot be elected, and any node that has it also has all that N lost.
        """
        for peer in self._eligibility.newcomers:
            progress = self._progress.get(peer)
            if progress is None:
                self._eligibility.update(peer, newcomer=False)
                continue
            if progress.proof > self._log.last_index:
                return True
            holders = {other for other, one in self._progress.items() if one.match >= progress.proof}
            if peer in holders and self._log.stable >= progress.proof and self._agree(holders):
                progress.admit(told=False)
                self._eligibility.update(peer, newcomer=False)
        return False

    # --- membership changes ----------------------------------------------------------------------

    @property
    def obstacle(self) -> str | None:
        """The reason why a membership change is not allowed now, or None (thesis §4.1 and its erratum)."""
        log = self._log
        if log.commit < self.start:
            return "the leader has not yet committed an entry in its term"
        pending = log.membership_index > log.commit or log.membership.joint
        return "the previous membership change is not committed yet" if pending else None

    def has_caught_up(self, peer: str) -> bool:
        """Return whether a member is admitted and at most one batch behind the leader."""
        progress = self._progress.get(peer)
        if progress is None or not progress.admitted or progress.state is not Replication.REPLICATE:
            return False
        return progress.match + self._config.max_entries >= self._log.last_index


class Replicator:
    """Builds the AppendEntries and InstallSnapshot requests of the leader ``node`` in ``term``."""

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
        self._due = 0  # the commit index that followers must be sent now

    @property
    def needs_ticks(self) -> bool:
        """Whether a commit index waits to be sent, or a snapshot may time out."""
        return self._due < self._log.commit or any(one.state is Replication.SNAPSHOT for one in self._progress.values())

    def fall_due(self, *, at_once: bool = False) -> bool:
        """Schedule sending the commit index, and return whether it advanced. Call this at each tick.

        The commit index is normally sent one tick late. Sending it immediately would double the number of messages, and
        under load the next entries carry it anyway.
        """
        before, commit = self._due, self._log.commit
        self._due, self._seen = commit if at_once else self._seen, commit
        return self._due > before

    def heartbeats(self, round_: int) -> Iterator[Message]:
        """Yield a heartbeat of round ``round_`` for every member, regardless of its window.

        Its previous index is the last entry sent, so a follower that missed pipelined entries rejects it. If that entry
        is compacted or a snapshot is pending, the previous index is 0, which always matches.
        """
        log = self._log
        for peer, progress in self._progress.items():
            prev = progress.next - 1
            term = None if progress.state is Replication.SNAPSHOT else log.term(prev)
            if term is None:
                if progress.state is not Replication.SNAPSHOT:
                    # The last entry sent is compacted, so a heartbeat cannot check it. The follower needs a snapshot.
                    progress.probe()
                prev = term = 0
            # Commit only up to ``prev``: beyond it, the follower may have uncommitted entries of another leader.
            commit = min(log.commit, prev)
            yield AppendEntriesRequest(
                self._term, self._node, peer, prev, term, (), commit, round_, progress.admitted_log
            )

    def owes(self, progress: Progress) -> bool:
        """Return whether a follower has yet to be sent entries or a due commit index."""
        return progress.next <= self._log.last_index or progress.sent_commit < max(self._due, progress.awaits)

    def appends(self, round_: int) -> Iterator[Message]:
        """Yield all that the followers' windows allow: entries, a due commit index, or a snapshot."""
        for peer, progress in self._progress.items():
            while not progress.paused and self.owes(progress):
                message = self._next(peer, progress, round_)
                if message is not None:
                    yield message
                # Only entries can need further requests.
                if not (isinstance(message, AppendEntriesRequest) and message.entries):
                    break

    def _next(self, peer: str, progress: Progress, round_: int) -> Message | None:
        log = self._log
        prev = progress.next - 1
        term = log.term(prev)
        if term is None:
            return self._snapshot(peer, progress, log.snapshot, round_)
        # A follower without a log ID is Orbit-RS, which takes no snapshot, or has not responded yet.
        if not prev and progress.log_id and (first := log.first_snapshot()) is not None:
            return self._snapshot(peer, progress, first, round_)
        entries = log.batch(progress.next, self._config.max_entries, self._config.max_bytes)
        progress.sent_commit = log.commit
        if entries:
            progress.sent(entries[-1].index)
        return AppendEntriesRequest(
            self._term, self._node, peer, prev, term, entries, log.commit, round_, progress.admitted_log
        )

    def _snapshot(self, peer: str, progress: Progress, snapshot: Snapshot, round_: int) -> Message | None:
        """Return the request with a snapshot for a follower (§7), or None if it is not responding."""
        if not progress.active:
            return None
        progress.sent_snapshot(snapshot.index)
        if is_provisional(snapshot.membership.cluster):
            # With that ID alone, the follower would look newly restored, and reject this leader if it reconnected.
            snapshot = replace(snapshot, membership=with_id(snapshot.membership, self._log.membership.cluster))
        return InstallSnapshot(self._term, self._node, peer, snapshot, round_)
