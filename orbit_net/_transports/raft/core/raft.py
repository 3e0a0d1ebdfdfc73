"""The Raft algorithm for one node, without I/O or a clock: takes messages and ticks, and returns the work to do.

    FOLLOWER ──timeout──▶ PRE_CANDIDATE ──majority──▶ CANDIDATE ──majority──▶ LEADER
       ▲ ◀──denied, leader found───┘ ◀──denied, leader found───┘                 │
       └───────────────────── higher term, majority lost, removed ◀──────────────┘

The driver, the task that runs this algorithm, calls ``step`` for each message and ``tick`` for each unit of time.
Afterwards, as long as ``has_ready`` is true, the driver calls ``ready()`` and executes the work that it returns. The
driver calls ``advance()`` once the writes of that work are in storage.

In this module, sections (§) refer to the extended Raft paper by Ongaro and Ousterhout, and "thesis" is Ongaro's
dissertation.
"""

from __future__ import annotations

from math import ceil
from typing import TYPE_CHECKING, Any, Final

from orbit_net._transports.common.feature_settings import CoreConfig
from orbit_net._transports.raft.core import quorum
from orbit_net._transports.raft.core.candidacy import Candidacy
from orbit_net._transports.raft.core.cluster_id import Bootstrap, ClusterId
from orbit_net._transports.raft.core.eligibility import QuorumEligibility
from orbit_net._transports.raft.core.log import install, match_entries
from orbit_net._transports.raft.core.messages import (
    AppendEntriesRequest,
    AppendEntriesResponse,
    Context,
    CoreStatus,
    Entry,
    HardState,
    InstallSnapshot,
    Message,
    Ready,
    Role,
    Snapshot,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
    not_leader,
)
from orbit_net._transports.raft.core.quorum import Verdict
from orbit_net._transports.raft.core.read_only import ReadQueue, Rounds
from orbit_net._transports.raft.core.rejected_messages import RejectedMessages
from orbit_net._transports.raft.core.tracker import Progress, ProgressTracker, Replicator
from orbit_net.errors import ProposalDropped

if TYPE_CHECKING:
    from collections.abc import Iterable
    from random import Random

    from orbit_net._transports.raft.core.log import RaftLog
    from orbit_net._transports.raft.core.membership import Membership


class LeadershipTransfer:
    """The leadership transfer that ``node`` has started or been notified of (thesis §3.10).

    A node with a live leader votes only for the transferee. A candidate's own ``transfer`` flag is not enough, because
    any node could use it to depose a leader. So the leader announces the transferee to all members.
    """

    __slots__ = ("_node", "_transferee")

    def __init__(self, node: str) -> None:
        self._node = node
        self._transferee = 0, ""  # the leader's term, and the transferee

    def begin(self, term: int, transferee: str, members: Iterable[str]) -> list[TimeoutNow]:
        """Return the TimeoutNow messages by which the leader of ``term`` announces the transferee to ``members``."""
        self._transferee = term, transferee
        return [TimeoutNow(term, self._node, member, successor=transferee) for member in sorted(members)]

    def hear(self, message: TimeoutNow) -> bool:
        """Record the leader's announcement, and return whether this node is the transferee."""
        transferee = message.successor or message.target
        self._transferee = message.term, transferee
        return transferee == self._node

    def includes(self, request: VoteRequest) -> bool:
        """Return whether ``request`` comes from the announced transferee."""
        return request.transfer and self._transferee == (request.term - 1, request.sender)

    def explains(self, term: int, vote: str | None) -> bool:
        """Return whether the election of ``term``, in which the node has cast ``vote``, is the announced one."""
        return self._transferee == (term - 1, vote)

    def __repr__(self) -> str:
        return f"<LeadershipTransfer to {self._transferee[1] or 'none'} after term {self._transferee[0]}>"


_ELECTION_ROUND_TRIPS: Final = 2
"""Round trips that an election needs: pre-vote and vote."""
_DECAY: Final = 0.9
_MAX_STRETCH: Final = 20.0
"""Maximum factor by which timeouts are stretched. A paused node that responds an hour late must not cause hours without
a leader.
"""
_STEADY_TIMEOUTS: Final = 10
"""Minimum election timeouts of steady contact that end a stretch. A link that needs the stretch has a gap sooner."""
_CAMPAIGNING: Final = (Role.PRE_CANDIDATE, Role.CANDIDATE)
_REST_HEARTBEATS: Final = 2
"""Heartbeat intervals for which a follower may sleep. With two, the next heartbeat comes first even if it is late."""
_OUTAGE_TIMEOUTS: Final = 20
"""Minimum election timeouts without a leader that count as an outage. Even slow disks and links elect one sooner."""


class ElectionTimer:
    """Counts ticks since the last leader contact, granted vote or quorum check (§5.2).

    If vote responses take longer than the configured timeout, every election would expire before its votes arrive. So
    the timeout is stretched by the measured response time. Responses that an outage has delayed look the same, so the
    stretch ends once the configured timeout has long been enough. A slow election then measures it again.
    """

    def __init__(self, config: CoreConfig, random: Random) -> None:
        self.elapsed = 0
        self._config = config
        self._random = random
        self._clock = 0
        self._led = 0  # the last tick at which there was a leader
        # After a restart, a leader lease may still rely on this node not voting.
        self._leased_until = config.election_ticks if config.lease_reads else 0
        self._slowest = 0.0  # recent maximum of the vote response time, in ticks
        self._contact = 0  # while stretched, the last tick of contact with the leader, or with the leader's quorum
        self._steady_since = 0
        self.restart()

    @property
    def is_stretched(self) -> bool:
        """Whether a timeout is longer than configured."""
        return self._timeout > self._drawn or _ELECTION_ROUND_TRIPS * self._slowest > self._config.election_ticks

    def record_contact(self) -> None:
        """Record contact between a leader and its followers, and end the stretch if that has long been steady."""
        shortest = self._config.election_ticks
        if self._clock - self._contact >= shortest:
            self._steady_since = self._clock
        self._contact = self._clock
        if self._clock - self._steady_since >= _STEADY_TIMEOUTS * shortest:
            self._slowest = 0.0
            self._timeout = self._drawn
            self.elapsed = 0

    @property
    def _stretch(self) -> float:
        return min(_MAX_STRETCH, max(1.0, _ELECTION_ROUND_TRIPS * self._slowest / self._config.election_ticks))

    def stamp(self) -> int:
        """Return the timestamp that a candidate puts in its request and gets back in the response."""
        return self._clock + 1

    def measure(self, stamp: int) -> None:
        """Record the response time for an echoed timestamp, however late. 0 means that none was echoed."""
        if 0 < stamp <= self._clock + 1:
            self._slowest = max(self._clock + 1.0 - stamp, _DECAY * self._slowest)

    def tick(self, *, leads: bool, count: int = 1) -> None:
        """Advance by ``count`` ticks. ``leads`` is whether this node is the leader."""
        self._clock += count
        self.elapsed += count
        if leads:
            self._led = self._clock

    def restart(self) -> None:
        """Restart with a new random timeout, which makes a repeated split vote unlikely."""
        self.elapsed = 0
        self._drawn = self._config.election_ticks + self._random.randrange(self._config.election_spread)
        self._timeout = round(self._stretch * self._drawn)

    def expire(self) -> None:
        """End the current timeout, for a node that has no leader to wait for."""
        self.elapsed = self._timeout

    def hear_leader(self) -> None:
        """Reset the timer on leader contact, and extend the leader's lease."""
        self.elapsed = 0
        self._led = self._clock
        if self.is_stretched:
            self.record_contact()
        if self._config.lease_reads:
            self._leased_until = self._clock + self._config.election_ticks

    @property
    def expired(self) -> bool:
        """Whether it is time to start an election."""
        return self.elapsed >= self._timeout

    @property
    def until_expired(self) -> int:
        """Ticks until :attr:`expired` is true."""
        return self._timeout - self.elapsed

    @property
    def until_silent(self) -> int:
        """Ticks until :attr:`silent` is true."""
        return ceil(self._stretch * self._config.election_ticks) - self.elapsed

    @property
    def leased(self) -> bool:
        """Whether a leader lease may rely on this node not voting (thesis §6.4.1)."""
        return self._clock < self._leased_until

    @property
    def silent(self) -> bool:
        """Whether the stretched minimum timeout has elapsed, so that a leader should check its quorum."""
        return self.elapsed >= self._stretch * self._config.election_ticks

    @property
    def is_long_outage(self) -> bool:
        """Whether there has been no leader for many election timeouts."""
        return self._clock - self._led >= _OUTAGE_TIMEOUTS * self._config.election_ticks

    @property
    def recent(self) -> bool:
        """Whether the shortest election timeout has not passed yet."""
        return self.elapsed < self._config.election_ticks


class RaftCore:
    """The Raft algorithm for one node, as a state machine without I/O or a clock. Only a driver's turn changes it.

    Invariants: ``term`` never decreases; a term has at most one vote and one leader; a leader never changes or removes
    its own entries; committed entries are never lost.

    Args:
        node_id: This node's name.
        log: The log recovered from storage.
        hard_state: The term and vote recovered from storage.
        config: Parameters of the algorithm.
        random: Source of the election timeout jitter.
    """

    def __init__(
        self, node_id: str, log: RaftLog, hard_state: HardState, *, config: CoreConfig | None = None, random: Random
    ) -> None:
        self.id = node_id
        self.log = log
        self.config = config or CoreConfig()
        self.term = hard_state.term
        self.vote = hard_state.vote
        self.newcomer = hard_state.newcomer
        self.role = Role.FOLLOWER
        self.leader: str | None = None
        self.progress: dict[str, Progress] = {}
        """On a leader, the replication state of the other members, including those just removed."""
        self.transferee: str | None = None
        self.eligibility = QuorumEligibility(self.config.trusted)
        self.cluster_id = ClusterId(log, random)
        self.rejected_messages = RejectedMessages()
        self.bootstrap = Bootstrap()
        self.candidacy = Candidacy(node_id, log, self.vote)
        self.now = 0.0
        """The time in ticks, used for the leader lease. A driver sets it from a clock, since ticks stop during
        a pause.
        """
        self._durable = hard_state  # already persisted
        self._persisting: HardState | None = None  # being persisted
        self._silent_leader: tuple[int, str | None] = 0, None  # the last that a non-voter has lost, and its term
        self._votes: dict[str, bool] = {}
        self._forced = False  # this election is a leadership transfer
        self.transfer = LeadershipTransfer(node_id)
        self.timer = ElectionTimer(self.config, random)
        self._since_heartbeat = 0
        self._answered = 0  # while the timer is stretched, the last round that a quorum has acknowledged
        self._uncommitted = 0  # bytes
        self._reads = ReadQueue()
        self._rounds = Rounds(self.config.election_ticks)
        self._lease_lost = False
        self._replicator = Replicator(node_id, self.term, log, self.progress, self.config)
        self.tracker = ProgressTracker(
            node_id, log, self.progress, self.eligibility, self.rejected_messages, self.config
        )
        self._dirty = False  # the leader may have something to send
        self._messages: list[Message] = []
        self._after_persist: list[Message] = []

    # --- local requests --------------------------------------------------------------------------

    def propose(self, command: bytes, *, timestamp: int = 0, context: Context = ()) -> int:
        """Append a command to the leader's log and return its index.

        The command is committed if :meth:`ready` later returns an entry with this index *and the current term*.

        Raises:
            NotLeader: This node is not the leader.
            ProposalDropped: The command is empty or exceeds ``max_bytes``, ``max_uncommitted`` is reached, leadership
                is being transferred, or no majority persists a log. Nothing was appended.
        """
        self._require_leader(writes=True)
        size = len(command)
        if not 0 < size <= self.config.max_bytes:
            raise ProposalDropped(
                f"the proposed Raft command has {size} bytes; 1 to {self.config.max_bytes} are allowed"
            )
        if self._uncommitted + size > self.config.max_uncommitted:
            raise ProposalDropped(
                f"the Raft leader has too much uncommitted data ({self._uncommitted} bytes); try again later"
            )
        self._uncommitted += size
        return self._append(command, None, timestamp, context)

    def propose_membership(self, target: Membership, *, command: bytes = b"", timestamp: int = 0) -> int:
        """Start a membership change to ``target`` and return the index of its first entry.

        The change takes effect when that entry is appended (§6). A joint configuration is left automatically by a
        second entry. ``command`` is stored with the first.

        Raises:
            NotLeader: This node is not the leader.
            ProposalDropped: An earlier change or this term's first entry is uncommitted (thesis §4.1 and its erratum),
                or ``target`` has no voter.
        """
        self._require_leader(writes=True)
        if self.tracker.obstacle is not None:
            raise ProposalDropped(self.tracker.obstacle)
        if not target.voters or target.joint:
            raise ProposalDropped("the new membership must have a voter and must not be joint")
        return self._append(command, self.cluster_id.sign(self.log.membership.towards(target)), timestamp)

    def read_index(self, token: int) -> None:
        """Request a linearizable read by the ReadIndex protocol (Raft thesis §6.4).

        The result appears in the ``reads`` of a later :meth:`ready`. Raises :class:`NotLeader` on any other node than
        the leader.
        """
        self._require_leader()
        self._reads.ask(token, early=self.log.commit < self.tracker.start)

    def transfer_leadership(self, target: str | None = None) -> None:
        """Transfer leadership to a voter, which starts an election as soon as it has caught up (thesis §3.10).

        Proposals are rejected meanwhile. After an election timeout the transfer is abandoned. Raises
        :class:`NotLeader`, or :class:`ProposalDropped` unless ``target`` is another voter that counts towards quorums.
        The default is the one with the longest log.
        """
        self._require_leader(writes=True)
        if target is None:
            target = self.tracker.successor()
        if target is None:
            raise ProposalDropped("cannot transfer leadership: there is no other voter with a durable log")
        if target == self.id or not self.log.membership.is_voter(target) or target in self.eligibility.discounted:
            raise ProposalDropped(f"cannot transfer leadership to {target}: it is not another voter with a durable log")
        self.transferee = target
        self.timer.elapsed = 0
        self._dirty = True
        self._finish_transfer(target)

    def report_unreachable(self, peer: str) -> None:
        """Report that messages to ``peer`` were lost. Pipelined entries are sent again when it next responds."""
        progress = self.progress.get(peer)
        if progress is not None:
            progress.lose_requests()
            progress.active = False
            self._dirty = True

    def report_snapshot(self, peer: str) -> None:
        """Report that a snapshot is still being sent to ``peer``, which restarts its timeout."""
        if peer in self.progress:
            self.progress[peer].stuck = 0

    def compact(self, snapshot: Snapshot, *, keep: int) -> None:
        """Adopt a durable snapshot of this node's own state machine, and keep ``keep`` entries before it."""
        self.log.compact(snapshot, keep)

    def _require_leader(self, *, writes: bool = False) -> None:
        self.eligibility.require(self.log.membership, self.leader)
        if self.role is not Role.LEADER:
            raise not_leader(self.leader)
        if writes and self.transferee is not None:
            raise ProposalDropped(f"leadership is being transferred to {self.transferee}")

    def _append(self, command: bytes, membership: Membership | None, timestamp: int = 0, context: Context = ()) -> int:
        """Append to the leader's own log. A ``membership`` must have the cluster ID."""
        entry = Entry(self.term, self.log.last_index + 1, command, membership, timestamp, context)
        self.log.append((entry,))
        if membership is not None:
            self._track_members()
        self._dirty = True
        return entry.index

    # --- time ------------------------------------------------------------------------------------

    def tick(self, now: float | None = None) -> None:
        """Advance Raft's election and heartbeat timers by one tick.

        ``now`` is the current monotonic time, measured in ticks; by default, the previous value plus one.
        """
        self.now = self.now + 1 if now is None else now
        self.timer.tick(leads=self.role is Role.LEADER)
        if self.role is Role.LEADER:
            self._tick_leader()
        elif self.timer.expired and self._may_campaign:
            self._campaign()
        elif self.timer.expired and self.leader is not None:
            # This node starts no election, but it has lost contact all the same.
            self._silent_leader = self.term, self.leader
            self.leader = None

    def _tick_leader(self) -> None:
        self._dirty |= self._replicator.fall_due()
        self._since_heartbeat += 1
        if self._since_heartbeat >= self.config.heartbeat_ticks and self._since_heartbeat >= self._heartbeat_ticks():
            self._send_heartbeats()
        for progress in self.progress.values():
            if progress.give_up_snapshot(self.config.election_ticks):
                self._dirty = True
        if self.timer.silent:
            self.timer.elapsed = 0
            self.transferee = None
            self._check_quorum()
        if self.role is Role.LEADER and self.eligibility.newcomers and self.transferee is None:
            if self.tracker.admit_newcomers():
                self._append(b"", None)
            self._dirty = True
            self._maybe_commit()

    def _heartbeat_ticks(self) -> int:
        """Return the time between heartbeats. It is longer while they can reveal nothing but a failure."""
        config, log, latest = self.config, self.log, self._rounds.number
        if config.idle_heartbeat_ticks and log.stable == log.commit == log.last_index:
            followers = self.progress.values()
            if all(one.acked == latest and one.match == log.commit and one.told for one in followers):
                return config.idle_heartbeat_ticks
        return config.heartbeat_ticks

    def _check_quorum(self) -> None:
        """Step down without a majority (thesis §6.2), and stop replicating to members whose removal is committed."""
        if not self.tracker.is_heard() and self.config.check_quorum:
            self._become_follower(self.term, None)
        elif self.log.membership_index <= self.log.commit:
            for peer in self.progress.keys() - self.log.membership.members:
                del self.progress[peer]

    # --- roles -----------------------------------------------------------------------------------

    def _become_follower(self, term: int, leader: str | None) -> None:
        if self.role is Role.LEADER:
            self._reads.fail()
            self.progress = {}
            self.transferee = None
            self._dirty = False
        if self.role is not Role.FOLLOWER:
            self.timer.restart()
            self.eligibility.newcomers = frozenset()  # only candidates and leaders track newcomers
        if term > self.term:
            self.term, self.vote = term, None
        self.role, self.leader = Role.FOLLOWER, leader

    @property
    def _may_campaign(self) -> bool:
        """Whether this node is a voter, other than by an outdated part of a log that it is still copying."""
        return self.id in self.log.voters and not (self.newcomer and self.candidacy.is_outdated)

    def _campaign(self, *, forced: bool = False) -> None:
        """Start an election (§5.2), with a pre-vote first (thesis §9.6) unless ``forced``."""
        self.timer.restart()
        self.leader = None
        self.eligibility.newcomers = frozenset({self.id}) if self.newcomer else frozenset()
        self._forced = forced
        # A node with empty storage always asks first: the responses show whether the cluster exists already.
        if (self.config.pre_vote or self._blank) and not forced:
            self.role = Role.PRE_CANDIDATE
            self._votes = {}
            self.bootstrap.expect(self.log.voters - {self.id})
            self._request_votes(self.term + 1, self._messages)
            self._count_vote(self.id, granted=True)
        else:
            self._stand()

    def _stand(self) -> None:
        self.role = Role.CANDIDATE
        self.term += 1
        self.vote = self.id
        # The node's own vote counts once it is durable: see advance().
        self._votes = {}
        self._request_votes(self.term, self._after_persist)

    def _request_votes(self, term: int, outbox: list[Message]) -> None:
        pre_vote, stamp, claim = self.role is Role.PRE_CANDIDATE, self.timer.stamp(), self.cluster_id.claim
        outbox += [
            VoteRequest(term, self.id, peer, *self.log.end, pre_vote, self._forced, stamp, claim=claim)
            for peer in sorted(self.log.voters - {self.id})
        ]

    def _count_vote(self, voter: str, *, granted: bool) -> None:
        self._votes.setdefault(voter, granted)
        self._tally()

    def _tally(self) -> None:
        # If A and B committed an entry that C lacks, B loses its disk and A is down, then B and C must not elect C. In
        # a new cluster, where no log has entries, B's vote counts normally.
        votes = self.eligibility.weigh(self._votes, self.log.voters) if self.log.last_index else self._votes
        verdict = quorum.verdict(self.log.membership, votes)
        if verdict is Verdict.LOST:
            self._become_follower(self.term, None)
        elif verdict is Verdict.WON and (self.log.last_index or self._may_bootstrap()):
            if self.role is Role.PRE_CANDIDATE:
                self._stand()
            else:
                self._become_leader()

    @property
    def _blank(self) -> bool:
        """Whether this node started with empty storage and has neither an entry nor voted for a first leader."""
        return self.newcomer and not self.log.last_index

    def _may_bootstrap(self) -> bool:
        """Whether a candidate with an empty log may go on with the majority that it has."""
        if self.bootstrap.with_log or self.bootstrap.is_held:
            return False
        return all(self._is_known_empty(voter) for voter in self.log.voters)

    def _is_known_empty(self, voter: str) -> bool:
        """Return whether a voter has shown in this election that it has no entries."""
        if voter in self.eligibility.logless:
            return True
        if voter not in self._votes:
            return False
        # A node that waits to be added denies its vote. Any other denial may come from a log that is not reported, as
        # with the messages of Orbit-RS.
        return self._votes[voter] or (voter != self.id and voter in self.eligibility.newcomers)

    def _become_leader(self) -> None:
        self.role, self.leader = Role.LEADER, self.id
        self.newcomer = False
        self.timer.elapsed = 0
        self._uncommitted = 0
        self._rounds = Rounds(self.config.election_ticks)
        self._lease_lost = False
        log, self.progress = self.log, {}
        self._replicator = Replicator(self.id, self.term, log, self.progress, self.config)
        self.eligibility.newcomers = frozenset()
        self.tracker = ProgressTracker(
            self.id, log, self.progress, self.eligibility, self.rejected_messages, self.config
        )
        self._track_members()
        # §8: a no-op in the new term commits the entries of earlier leaders. The very first one carries the membership,
        # so that a node which restarts with an empty log learns it and can campaign. It also carries the cluster ID, so
        # a log that has none yet gets one in the same way.
        self._append(b"", self.cluster_id.first_of_term())
        self._since_heartbeat = 0

    def _track_members(self) -> None:
        # Former voters are needed for unanimous votes (see QuorumEligibility), and must learn of their removal.
        members = self.log.membership.members | self.log.voters
        for peer in sorted(members - self.progress.keys() - {self.id}):
            self.progress[peer] = Progress(self.log.last_index + 1, self.config.max_inflight)

    # --- messages in -----------------------------------------------------------------------------

    def step(self, message: Message) -> None:
        """Process a message from another node. Messages may be lost, delayed, duplicated or reordered."""
        if message.term > self.term:
            if self.rejected_messages.leaps(
                message.sender, message.term, self.term, is_long_outage=self.timer.is_long_outage
            ):
                return
            if self.role in _CAMPAIGNING and message.sender in self.eligibility.logless:
                self.eligibility.interruptions[message.sender] += 1
            if isinstance(message, VoteRequest):
                if self._lease_forbids(message):
                    self._answer_vote(message, granted=False)
                    return
                if not message.pre_vote:
                    self._become_follower(message.term, None)
            elif self._is_disruptive(message):
                return
            # A granted pre-vote has the requested term, which no node is in yet.
            elif not (isinstance(message, VoteResponse) and message.pre_vote and message.granted):
                from_leader = isinstance(message, AppendEntriesRequest | InstallSnapshot)
                self._become_follower(message.term, message.sender if from_leader else None)
        elif message.term < self.term:
            self._refuse_stale(message)
            return
        match message:
            case AppendEntriesRequest():
                self._accept_leader(message.sender)
                self._on_append(message)
            case AppendEntriesResponse():
                self._on_append_response(message)
            case VoteRequest():
                self._on_vote_request(message)
            case VoteResponse():
                self._on_vote_response(message)
            case InstallSnapshot():
                self._accept_leader(message.sender)
                self._answer_append(message, self._after_persist, **install(self.log, message.snapshot))
            case _:  # TimeoutNow, from this term's leader or from the local application
                asked = message.sender in (self.leader, self.id) and self.transfer.hear(message)
                # No pre-vote: the other members still have a leader and would deny it.
                if asked and self.role is not Role.LEADER and self._may_campaign:
                    self._campaign(forced=True)

    def _is_disruptive(self, message: Message) -> bool:
        """Whether a message of a higher term is the response of a member without a log, while there is a leader."""
        # A node of Orbit-RS has no pre-vote: after a pause it raises its term. No majority needs it, so it is ignored.
        if self.leader is None or not isinstance(message, VoteResponse | AppendEntriesResponse):
            return False
        return not self.eligibility.counts(message)

    def _lease_forbids(self, request: VoteRequest) -> bool:
        """Return whether to deny a vote because a leader was in contact within the minimum election timeout (§6)."""
        # A node that was removed during a partition never learns of it. It campaigns in ever higher terms and would
        # depose every leader, so a node with a live leader does not even adopt the term. The leader lease relies on the
        # same rule (thesis §6.4.1). A leadership transfer is exempt.
        if not self.config.check_quorum or self.transfer.includes(request):
            return False
        return self.timer.leased or (self.leader is not None and self.timer.recent)

    def _refuse_stale(self, message: Message) -> None:
        """Reject a request from an older term, so that its sender learns the current one (§5.1)."""
        # A node that raised its term during a partition gets no votes afterwards (see _lease_forbids) and cannot follow
        # the leader, whose term is lower. Its rejection makes the leader step down, which ends that state. A
        # pre-candidate is answered too: with the newest log but an old term, it and the nodes with a newer term would
        # deny each other for ever. Stale responses get no reply.
        if isinstance(message, VoteRequest):
            self._answer_vote(message, granted=False)
        elif isinstance(message, AppendEntriesRequest | InstallSnapshot):
            self._answer_append(message, self._after_persist, success=False)
        elif isinstance(message, VoteResponse):
            self._learn(message)

    def _on_vote_request(self, request: VoteRequest) -> None:
        if request.keeps_log and request.sender in self.log.voters:
            self.bootstrap.record(request.sender, has_log=request.last_log_index > 0)
        # A learner votes too, because its log may lack its promotion. If A and B promote C, and A crashes before C has
        # that entry, B cannot win without C. The candidate, whose log is at least as new, decides whose votes count.
        free = self.vote == request.sender or (self.vote is None and self.leader is None)
        # A logless candidate is denied: as leader it would never replicate an entry.
        granted = (
            self.eligibility.counts(request)
            and (request.last_log_index > 0 or self._may_found(request.sender))
            # A response can raise the term without ending the lease.
            and (self.transfer.includes(request) or not self.timer.leased)
            and (free or (request.pre_vote and request.term > self.term))
            and self.log.up_to_date(request.last_log_index, request.last_log_term)
        )
        if granted and not request.pre_vote:
            # Two nodes with empty logs are founding a new cluster, so no entries can have been lost.
            self.newcomer = self.newcomer and request.last_log_index > 0
            self.vote = request.sender
            self.timer.elapsed = 0
        self._answer_vote(request, granted=granted)

    def _may_found(self, candidate: str) -> bool:
        """Return whether a candidate with an empty log may be founding a new cluster."""
        if self.bootstrap.with_log:
            return False
        # A node without an initial membership is joining an existing cluster, or has lost its data.
        return not self.newcomer or self.log.membership.is_voter(self.id) or candidate in self.config.trusted

    def _answer_vote(self, request: VoteRequest, *, granted: bool) -> None:
        # A granted pre-vote has the candidate's next term; every other response has ours.
        term = request.term if granted else self.term
        about = request.pre_vote, request.context
        claim = request.claim if self.cluster_id.includes(request.claim) else 0
        # A pre-vote is not binding, so it need not wait for the disk.
        outbox = self._messages if request.pre_vote and self._settled else self._after_persist
        has_log = self.log.last_index > 0 and not request.last_log_index
        outbox.append(
            VoteResponse(
                term, self.id, request.sender, granted, *about, newcomer=self.newcomer, claim=claim, has_log=has_log
            )
        )

    def _learn(self, response: VoteResponse) -> None:
        self.cluster_id.confirm(response.claim)
        self.bootstrap.record(response.sender, has_log=response.has_log)
        # Once there is a leader, a late response (from a paused node, say) has not delayed any election.
        if self.leader is None:
            self.timer.measure(response.context)

    def _on_vote_response(self, response: VoteResponse) -> None:
        self._learn(response)
        if not self.eligibility.counts(response):
            if self.role in _CAMPAIGNING:  # a founding or a unanimous vote may have waited for this response
                self._tally()
            return
        asked = Role.PRE_CANDIDATE if response.pre_vote else Role.CANDIDATE
        # A pre-vote granted for any term but the next is stale.
        current = not (response.pre_vote and response.granted) or response.term == self.term + 1
        if self.role is asked and current:
            self.eligibility.update(response.sender, newcomer=response.newcomer)
            self._count_vote(response.sender, granted=response.granted)

    def _accept_leader(self, leader: str) -> None:
        if self.role is not Role.FOLLOWER:
            self._become_follower(self.term, leader)
        self.leader = self.candidacy.leader = leader
        self.timer.hear_leader()

    def _on_append(self, request: AppendEntriesRequest) -> None:
        if not request.keeps_log:
            self.eligibility.counts(request)
        log, answer = self.log, match_entries(self.log, request)
        if answer is None:
            self.rejected_messages.add(
                request.sender, "sent entries that differ from local ones with the same index and term"
            )
            return
        if self.newcomer:
            # This node may have voted in this term and lost the record. Vote for the winner, so that it cannot vote
            # again.
            self.vote = self.vote or request.sender
            self.newcomer = request.admitted_log != log.log_id and request.sender not in self.config.trusted
        outbox = self._after_persist
        if answer["success"] and not request.entries and self._settled and not log.installing:
            # A heartbeat response must not wait for a slow disk, or the leader would fail its quorum check.
            answer["match"] = min(answer["match"], log.stable)
            answer["last_log_index"] = log.stable
            outbox = self._messages
        self._answer_append(request, outbox, **answer)

    def _answer_append(
        self, request: AppendEntriesRequest | InstallSnapshot, outbox: list[Message], **fields: Any
    ) -> None:
        fields |= {"context": request.context, "log_id": self.log.log_id, "newcomer": self.newcomer}
        outbox.append(AppendEntriesResponse(self.term, self.id, request.sender, **fields))

    def _on_append_response(self, response: AppendEntriesResponse) -> None:
        progress = self.progress.get(response.sender)
        if progress is None or not self.tracker.hear(response, self._rounds.number):
            return
        promised = self.eligibility.counts(response)
        is_new_round = response.context > progress.acked
        if promised:
            progress.active = True
            # The rejection of a request from an earlier term names no index, and repeats a round of that term.
            if response.success or response.rejected:
                progress.acked = max(progress.acked, response.context)
            if self._reads:
                self._reads.confirm(self.tracker.answered(self._rounds.number))
        if not response.success:
            hint = self.log.conflict(response.match, response.match_term)
            if is_new_round and 0 < response.rejected <= progress.match:
                progress.start_over(response.rejected, hint)
                self._dirty = True
            elif progress.reject(response.rejected, hint):
                self._dirty = True
            return
        if not promised:
            progress.follow(response.match)
            self._dirty = True
            return
        if progress.acknowledge(response.match) and response.match > self.log.commit:
            self._maybe_commit()
        self._dirty = self._dirty or self._replicator.owes(progress)
        if response.sender == self.transferee:
            self._finish_transfer(response.sender)

    # --- leader ----------------------------------------------------------------------------------

    def _maybe_commit(self) -> None:
        """Advance the commit index to the highest entry of this term that a majority has stored (§5.4.2)."""
        log = self.log
        index = self.tracker.stored()
        # Figure 8: an entry of an earlier term can still be overwritten although a majority has it. It is safe only
        # once an entry of the current term is on a majority too.
        if index <= log.commit or log.term(index) != self.term:
            return
        for entry in log.slice(log.commit + 1, index):
            self._uncommitted -= min(self._uncommitted, len(entry.command))
        log.commit_to(index)
        self._reads.begin_term()
        if log.membership_index <= index:
            self._after_membership(log.membership)

    def _after_membership(self, membership: Membership) -> None:
        """Handle a committed membership: leave a joint one, or step down if this node is no longer a voter (§6)."""
        if membership.joint:
            self._append(b"", self.cluster_id.sign(membership.leave_joint()))
        elif self.id not in membership.voters:
            self.tell_commit()
            self._flush()  # send the commit index before stepping down
            self._become_follower(self.term, None)
        elif self.cluster_id.is_drawn and self.tracker.all_voters_have(self.log.membership_index):
            self._append(b"", self.cluster_id.final())

    def _begin_reads(self) -> None:
        """Start a heartbeat round for the new reads, or confirm them from the lease."""
        # If this node is still the leader, its commit index covers everything committed before the read. A heartbeat
        # round that starts after the read proves that it is. One round serves all pending reads.
        tokens, self._reads.fresh = self._reads.fresh, []
        lease = self.config.lease_reads and not self._lease_lost
        lease = lease and self._rounds.lease_holds(self.tracker.answered(self._rounds.number), self.now)
        if not lease:
            self._send_heartbeats()
        for token in tokens:
            self._reads.add(token, self.log.commit, self._rounds.number)
        self._reads.confirm(self._rounds.number if lease else self.tracker.answered(self._rounds.number))

    def _finish_transfer(self, target: str) -> None:
        if self.progress[target].match == self.log.last_index:
            self._messages += self.transfer.begin(self.term, target, self.progress)
            self._lease_lost = True  # voters will not respect the lease in the election that follows

    def _send_heartbeats(self) -> None:
        """Send a heartbeat round. The responses confirm leadership and reveal lost requests."""
        self._since_heartbeat = 0
        if self.timer.is_stretched:
            before, self._answered = self._answered, self.tracker.answered(self._rounds.number)
            if self._answered > before:
                self.timer.record_contact()
        self._messages += self._replicator.heartbeats(self._rounds.begin(self.now))

    def _flush(self) -> None:
        """Send each member what its window allows."""
        self._dirty = False
        self._messages += self._replicator.appends(self._rounds.number)

    def tell_commit(self, peer: str | None = None) -> None:
        """Send the commit index to a follower, or all, now instead of with the next entries or within two ticks."""
        if peer is None:
            self._dirty |= self._replicator.fall_due(at_once=True)
        elif (progress := self.progress.get(peer)) is not None:
            progress.awaits = self.log.commit
            self._dirty = True

    # --- results out -----------------------------------------------------------------------------

    @property
    def hard_state(self) -> HardState:
        """The current term and vote, which must be persisted."""
        return HardState(self.term, self.vote, self.newcomer)

    @property
    def has_ready(self) -> bool:
        """Whether :meth:`ready` has work to return: state to persist, messages to send, entries to apply or reads."""
        return bool(
            self._dirty
            or self._messages
            or self._reads.fresh
            or self._reads.answers
            or self.log.applied < self.log.applicable
            or (self._persisting is None and (self._after_persist or self._must_persist()))
        )

    @property
    def _settled(self) -> bool:
        """Whether the current hard state is durable."""
        durable = self._durable
        return self.term == durable.term and self.vote == durable.vote and self.newcomer is durable.newcomer

    def _must_persist(self) -> bool:
        return self.log.unstable or not self._settled

    def ready(self) -> Ready:
        """Return the pending work: state to persist, messages to send and entries to apply.

        :class:`Ready` describes the order in which to do it.
        """
        if self._reads.fresh:
            self._begin_reads()
        if self._dirty:
            self._flush()
        messages, self._messages = self._messages, []
        committed = self.log.take_committed() if self.log.applied < self.log.applicable else ()
        reads = self._reads.take() if self._reads.answers else ()
        if self._persisting is not None:
            return Ready(messages=tuple(messages), committed=committed, reads=reads)
        after, self._after_persist = self._after_persist, []
        rest = tuple(messages), tuple(after), committed, reads
        if not self._must_persist():
            return Ready(None, (), None, *rest)
        if self.newcomer and self.vote is None:  # a restart must not forget the voter that the log lacks
            self.vote = self.candidacy.unnamed_voter
        self._persisting = now = self.hard_state
        snapshot, entries = self.log.persist()
        return Ready(now if now != self._durable else None, entries, snapshot, *rest)

    def advance(self) -> None:
        """Report that the state and log entries from the last :meth:`ready` call have been written to storage.

        The messages that depend on that write, ``Ready.messages_after_persist``, may then be sent.
        """
        if self._persisting is None:
            return
        self._durable, self._persisting = self._persisting, None
        self.log.persisted()
        if self.role is Role.LEADER:
            self._maybe_commit()
        elif self.role is Role.CANDIDATE and self._durable == self.hard_state:
            self._count_vote(self.id, granted=True)

    def status(self) -> CoreStatus:
        """Return this node's role, term, log indexes and membership."""
        matches = {peer: progress.match for peer, progress in self.progress.items()}
        log = self.log
        return CoreStatus(
            self.role, self.term, self.leader, log.last_index, log.commit, log.applied, log.membership, matches
        )

    def __repr__(self) -> str:
        return f"<RaftCore {self.id} {self.role.value} of term {self.term}, {self.log!r}>"

    # --- for the driver --------------------------------------------------------------------------

    def last_leader(self) -> str | None:
        """Return the leader of this term that a non-voter no longer hears from."""
        term, name = self._silent_leader
        return name if term == self.term else None

    def ticks_until_due(self) -> int:
        """Return after how many ticks the driver must wake. Without other input, earlier ones only advance counters."""
        heartbeat = self.config.idle_heartbeat_ticks or self.config.heartbeat_ticks
        if self.role is Role.LEADER:
            if self._replicator.needs_ticks or self.eligibility.newcomers:
                return 1
            ticks = min(self._heartbeat_ticks() - self._since_heartbeat, self.timer.until_silent)
        elif self.timer.expired and self.leader is None and not self._may_campaign:
            ticks = _REST_HEARTBEATS * heartbeat
        else:
            # A pause during a sleep goes unnoticed, so one sleep may use up only half of the time until an election.
            ticks = min(_REST_HEARTBEATS * heartbeat, self.timer.until_expired // 2)
        return max(1, ticks)

    def pass_ticks(self, count: int) -> None:
        """Count ticks that come before :meth:`ticks_until_due`."""
        self.timer.tick(leads=self.role is Role.LEADER, count=count)
        self._since_heartbeat += count

    def miss_ticks(self, count: int) -> None:
        """Count ticks in which the node could not run. They bring the next heartbeat nearer, but no timeout."""
        self._since_heartbeat += count

    def step_down(self) -> None:
        """End a leadership. A successor campaigns at once: the followers would deny all votes until their timeout."""
        successor = self.tracker.successor()
        if successor is not None:
            self._messages += self.transfer.begin(self.term, successor, self.progress)
        self._become_follower(self.term, None)

    def begin_round(self) -> None:
        """On a leader, send a round of heartbeats now. The responses show which members are alive."""
        if self.role is Role.LEADER:
            self._send_heartbeats()
