"""Raft as a pure state machine: messages and ticks in, ``Ready`` out. No clock, no I/O, nothing to await.

    FOLLOWER ──timeout──▶ PRE_CANDIDATE ──majority──▶ CANDIDATE ──majority──▶ LEADER
       ▲ ◀──refused, leader heard──┘ ◀──refused, leader heard──┘                 │
       └───────────────────── higher term, majority lost, removed ◀──────────────┘

The driver's loop: ``step`` each message, ``tick`` at a steady rate, then, while ``has_ready``, do what ``ready`` says.
Sections (§) are those of Ongaro and Ousterhout's paper, in the extended version; "thesis" is Ongaro's.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from orbit_net._base.public import set_module
from orbit_net._cluster.raft.core import quorum
from orbit_net._cluster.raft.core.bootstrap import Bootstrap
from orbit_net._cluster.raft.core.cluster_id import ClusterId
from orbit_net._cluster.raft.core.config import CoreConfig
from orbit_net._cluster.raft.core.eligibility import QuorumEligibility
from orbit_net._cluster.raft.core.log import install, match_entries
from orbit_net._cluster.raft.core.messages import (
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
)
from orbit_net._cluster.raft.core.quorum import Verdict
from orbit_net._cluster.raft.core.read_only import ReadQueue, Rounds
from orbit_net._cluster.raft.core.rejected_messages import RejectedMessages
from orbit_net._cluster.raft.core.tracker import Progress, ProgressTracker, Replicator
from orbit_net.errors import NotLeader, ProposalDropped

if TYPE_CHECKING:
    from collections.abc import Iterable
    from random import Random

    from orbit_net._cluster.raft.core.log import RaftLog
    from orbit_net._cluster.raft.core.membership import Membership


class LeadershipTransfer:
    """What ``node`` has heard of it, or has said as the leader.

    Who hears a leader votes for nobody, but for the one to whom that leader hands over. A candidate says of itself that
    it is the one; whoever believed that would depose any leader by it. So the leader tells everybody.
    """

    __slots__ = ("_heir", "_node")

    def __init__(self, node: str) -> None:
        self._node = node
        self._heir = 0, ""  # the term of the leader, and who stands in the next one

    def begin(self, term: int, heir: str, members: Iterable[str]) -> list[TimeoutNow]:
        """Return what the leader of ``term`` tells the ``members``."""
        self._heir = term, heir
        return [TimeoutNow(term, self._node, member, successor=heir) for member in sorted(members)]

    def hear(self, message: TimeoutNow) -> bool:
        """Take note of what the leader says; return whether it is this node that has to stand."""
        heir = message.successor or message.target
        self._heir = message.term, heir
        return heir == self._node

    def includes(self, request: VoteRequest) -> bool:
        """Whether that is the candidacy that the leader has asked for."""
        return request.transfer and self._heir == (request.term - 1, request.sender)

    def __repr__(self) -> str:
        return f"<Succession: {self._heir[1] or 'nobody'} after term {self._heir[0]}>"


_CANDIDACY: Final = 2
"""Answers that a candidate needs time for, one after the other: to its pre-vote, and to its vote."""
_FORGETTING: Final = 0.9
_MOST: Final = 20.0
"""How much longer than they were set timeouts may become. A node that was asked and stood still answers an hour later:
that is no reason to be without a leader for three."""
_FORSAKEN: Final = 20
"""Shortest election timeouts without a leader: even slow disks and links have one again by then."""


class ElectionTimer:
    """Counts ticks since the leader was heard, a vote was granted, or the leader looked for its majority (§5.2).

    Timeouts suit the network and the disks they were set for. Where an answer to a candidate takes longer, nobody would
    ever be elected: each candidacy ends before the votes are there. So what answers took stretches the timeouts.
    """

    def __init__(self, config: CoreConfig, random: Random) -> None:
        self.elapsed = 0
        self._config = config
        self._random = random
        self._clock = 0
        self._led = 0  # when there was a leader last
        # A vote refused before the crash must stay refused: a lease may still count on it.
        self._leased_until = config.election_ticks if config.lease_reads else 0
        self._slowest = 0.0  # ticks that an answer took, of late
        self._timeout = self._draw()

    def _draw(self) -> int:
        config = self._config
        return round(self._stretch * (config.election_ticks + self._random.randrange(config.election_spread)))

    @property
    def _stretch(self) -> float:
        return min(_MOST, max(1.0, _CANDIDACY * self._slowest / self._config.election_ticks))

    def stamp(self) -> int:
        """Return what a candidate writes on its question, and gets back with the answer."""
        return self._clock + 1

    def measure(self, stamp: int) -> None:
        """Learn from an answer, however late it is. 0 is one that does not say."""
        if 0 < stamp <= self._clock + 1:
            self._slowest = max(self._clock + 1.0 - stamp, _FORGETTING * self._slowest)

    def tick(self, *, leads: bool) -> None:
        """Let one unit of time pass; ``leads`` tells whether this node is the leader."""
        self._clock += 1
        self.elapsed += 1
        if leads:
            self._led = self._clock

    def restart(self) -> None:
        """Begin to wait anew, for another random time: who stood together now will hardly do so again."""
        self.elapsed = 0
        self._timeout = self._draw()

    def hear_leader(self) -> None:
        """Begin to wait anew, and remember that the leader may count on this node for a while."""
        self.elapsed = 0
        self._led = self._clock
        if self._config.lease_reads:
            self._leased_until = self._clock + self._config.election_ticks

    @property
    def expired(self) -> bool:
        """Whether it is time to stand for election."""
        return self.elapsed >= self._timeout

    @property
    def leased(self) -> bool:
        """Whether a leader may answer reads because this node votes for nobody else (thesis §6.4.1)."""
        return self._clock < self._leased_until

    @property
    def silent(self) -> bool:
        """Whether a leader that was heard by nobody since has had time for it."""
        return self.elapsed >= self._stretch * self._config.election_ticks

    @property
    def forsaken(self) -> bool:
        """Whether there has been no leader for so long that something has to change."""
        return self._clock - self._led >= _FORSAKEN * self._config.election_ticks

    @property
    def recent(self) -> bool:
        """Whether the shortest election timeout has not passed yet."""
        return self.elapsed < self._config.election_ticks


@set_module("orbit_net.raft")
class RaftCore:
    """One member's part in the consensus.

    ``log`` and ``hard_state`` are what storage has. ``random`` spreads the election timeouts. The attributes are for
    reading.

    Invariants: ``term`` never falls; in one term the vote goes to one candidate and the leader is one node; a leader
    never changes or removes an entry of its log; what is committed stays.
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
        """The other members, and those that were just removed, while this node leads."""
        self.transferee: str | None = None
        self.promises = QuorumEligibility(self.config.trusted)
        self.kinship, self.refusals = ClusterId(log, random), RejectedMessages()
        self._bootstrap = Bootstrap(self.config)
        self.now = 0.0
        """The time in ticks, by which a lease ages. A driver may set it: ticks stand still while the process does."""
        self._durable = hard_state  # what storage has
        self._persisting: HardState | None = None  # what is on its way there
        self._votes: dict[str, bool] = {}
        self._forced = False  # this candidacy was asked for by the leader
        self._succession = LeadershipTransfer(node_id)
        self._timer = ElectionTimer(self.config, random)
        self._since_heartbeat = 0
        self._uncommitted = 0  # bytes
        self._reads = ReadQueue()
        self._rounds = Rounds(self.config.election_ticks)
        self._lease_lost = False
        self._replicator = Replicator(node_id, self.term, log, self.progress, self.config)
        self.electorate = ProgressTracker(node_id, log, self.progress, self.promises, self.refusals, self.config)
        self._dirty = False  # the leader may have something to send
        self._messages: list[Message] = []
        self._after_persist: list[Message] = []

    # --- intentions ------------------------------------------------------------------------------

    def propose(self, command: bytes, *, timestamp: int = 0, context: Context = ()) -> int:
        """Append a command and return its index.

        It is committed if an entry with this index *and this term* comes out of :meth:`ready`. Raises
        :class:`NotLeader`, or :class:`ProposalDropped` when the command is empty or larger than ``max_bytes``, when
        more than ``max_uncommitted`` bytes wait already, while leadership is being transferred, or when no majority
        keeps a log (:class:`QuorumEligibility`). Nothing was appended then.
        """
        self._require_leader(writes=True)
        size = len(command)
        if not 0 < size <= self.config.max_bytes:
            raise ProposalDropped(f"the command has {size} bytes; 1 to {self.config.max_bytes} are allowed")
        if self._uncommitted + size > self.config.max_uncommitted:
            raise ProposalDropped(f"{self._uncommitted} bytes wait to be committed; try again later")
        self._uncommitted += size
        return self._append(command, None, timestamp, context)

    def propose_membership(self, target: Membership, *, command: bytes = b"", timestamp: int = 0) -> int:
        """Begin to change the members to ``target`` and return the index of the first entry.

        It is in force from that entry on (§6). More than one voter at a time takes two entries; the second follows by
        itself. ``command`` is stored with the first. Raises :class:`NotLeader`, or :class:`ProposalDropped` while an
        earlier change, or the first entry of this term, is not committed (thesis §4.1 and its erratum), or when
        ``target`` has no voter.
        """
        self._require_leader(writes=True)
        if self.electorate.obstacle is not None:
            raise ProposalDropped(self.electorate.obstacle)
        if not target.voters or target.joint:
            raise ProposalDropped("the new members need a voter, and cannot be joint")
        return self._append(command, self.log.membership.towards(target), timestamp)

    def read_index(self, token: int) -> None:
        """Ask for a linearizable read (thesis §6.4): ``Ready.reads`` answers. Raises :class:`NotLeader`."""
        self._require_leader()
        self._reads.ask(token, early=self.log.commit < self.electorate.start)

    def transfer_leadership(self, target: str) -> None:
        """Hand leadership over to a voter (thesis §3.10): it catches up, and then stands for election at once.

        Proposals are refused meanwhile, for an election timeout at the most; after that this node goes on leading.
        Raises :class:`NotLeader`, or :class:`ProposalDropped` when ``target`` is no other voter that keeps a log.
        """
        self._require_leader(writes=True)
        if target == self.id or not self.log.membership.is_voter(target) or target in self.promises.discounted:
            raise ProposalDropped(f"{target} is not another voter that keeps a log")
        self.transferee = target
        self._timer.elapsed = 0
        self._dirty = True
        self._finish_transfer(target)

    def report_unreachable(self, peer: str) -> None:
        """Take note that messages to ``peer`` were lost: what was sent ahead is sent again once it answers."""
        progress = self.progress.get(peer)
        if progress is not None:
            progress.probe()
            progress.active = False
            self._dirty = True
        self._settle_peer(peer)

    def report_snapshot(self, peer: str) -> None:
        """Take note that a snapshot is still on its way to ``peer``, however long that takes."""
        if peer in self.progress:
            self.progress[peer].stuck = 0

    def compact(self, snapshot: Snapshot, *, keep: int) -> None:
        """Adopt a durable snapshot of this node's own state machine, and keep ``keep`` entries before it."""
        self.log.compact(snapshot, keep)

    def _require_leader(self, *, writes: bool = False) -> None:
        self.promises.require(self.log.membership, self.leader)
        if self.role is not Role.LEADER:
            raise NotLeader(self.leader)
        if writes and self.transferee is not None:
            raise ProposalDropped(f"leadership is being transferred to {self.transferee}")

    def _append(self, command: bytes, membership: Membership | None, timestamp: int = 0, context: Context = ()) -> int:
        """Append to the leader's own log."""
        membership = membership and self.kinship.sign(membership)
        entry = Entry(self.term, self.log.last_index + 1, command, membership, timestamp, context)
        self.log.append((entry,))
        if membership is not None:
            self._track_members()
        self._dirty = True
        return entry.index

    # --- time ------------------------------------------------------------------------------------

    def tick(self, now: float | None = None) -> None:
        """Let one unit of time pass; it is ``now`` after that, or one more than it was."""
        self.now = self.now + 1 if now is None else now
        self._timer.tick(leads=self.role is Role.LEADER)
        self._bootstrap.tick()
        if self.role is Role.LEADER:
            self._tick_leader()
        elif self._timer.expired and self.id in self.log.voters:
            self._campaign()

    def _tick_leader(self) -> None:
        self._dirty |= self._replicator.fall_due()
        self._since_heartbeat += 1
        if self._since_heartbeat >= self.config.heartbeat_ticks:
            self._send_heartbeats()
        for progress in self.progress.values():
            if progress.give_up_snapshot(self.config.election_ticks):
                self._dirty = True
        if self._timer.silent:
            self._timer.elapsed = 0
            self.transferee = None
            self._check_quorum()
        if self.role is Role.LEADER and self.promises.newcomers and self.transferee is None:
            if self.electorate.admit_newcomers():
                self._append(b"", None)
            self._dirty = True
            self._maybe_commit()

    def _check_quorum(self) -> None:
        """Step down without a majority (thesis §6.2); forget those who were removed and had time to hear of it."""
        if not self.electorate.is_heard() and self.config.check_quorum:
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
            self._timer.restart()
            self.promises.newcomers = frozenset()  # what a candidate or a leader has heard, who has to count
        if term > self.term:
            self.term, self.vote = term, None
        self.role, self.leader = Role.FOLLOWER, leader

    def _campaign(self, *, forced: bool = False) -> None:
        """Stand for election (§5.2); first only ask whether it could be won (thesis §9.6), unless ``forced``."""
        self._timer.restart()
        self.leader = None
        self.promises.newcomers = frozenset({self.id}) if self.newcomer else frozenset()
        self._forced = forced
        # A node with empty storage always asks first: the responses show whether the cluster exists already.
        if (self.config.pre_vote or self._blank) and not forced:
            self.role = Role.PRE_CANDIDATE
            self._votes = {}
            self._bootstrap.expect(self.log.voters - {self.id})
            self._request_votes(self.term + 1, self._messages)
            self._count_vote(self.id, granted=True)
        else:
            self._stand()

    def _stand(self) -> None:
        self.role = Role.CANDIDATE
        self.term += 1
        self.vote = self.id
        # Its own vote counts once it is durable: see advance.
        self._votes = {}
        self._request_votes(self.term, self._after_persist)

    def _request_votes(self, term: int, outbox: list[Message]) -> None:
        pre_vote, stamp, claim = self.role is Role.PRE_CANDIDATE, self._timer.stamp(), self.kinship.claim
        outbox += [
            VoteRequest(term, self.id, peer, *self.log.end, pre_vote, self._forced, stamp, claim=claim)
            for peer in sorted(self.log.voters - {self.id})
        ]

    def _count_vote(self, voter: str, *, granted: bool) -> None:
        self._votes.setdefault(voter, granted)
        # A and B have committed an entry that C lacks. B loses its disk, and A is away: B and C must not elect C. Where
        # nobody has an entry, everybody is new, and B's vote as good as any.
        votes = self.promises.weigh(self._votes, self.log.voters) if self.log.last_index else self._votes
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
        if self._bootstrap.with_log:
            return False
        if self.role is Role.CANDIDATE or not self._blank:
            return True
        # A node of 3c412de does not report its log; it only rejects the candidate.
        rejected = {voter for voter, granted in self._votes.items() if not granted}
        return not self._bootstrap.waiting and rejected <= self.promises.newcomers

    def _settle_peer(self, peer: str) -> None:
        """Stop waiting for a peer that gives no vote, and count the votes again."""
        self._bootstrap.settle(peer)
        if self.role is Role.PRE_CANDIDATE and self._blank:
            self._count_vote(self.id, granted=True)

    def _become_leader(self) -> None:
        self.role, self.leader = Role.LEADER, self.id
        self.newcomer = False
        self._timer.elapsed = 0
        self._uncommitted = 0
        self._rounds = Rounds(self.config.election_ticks)
        self._lease_lost = False
        log, self.progress = self.log, {}
        self._replicator = Replicator(self.id, self.term, log, self.progress, self.config)
        self.promises.newcomers = frozenset()
        self.electorate = ProgressTracker(self.id, log, self.progress, self.promises, self.refusals, self.config)
        self._track_members()
        # §8: a no-op of the new term, which commits what earlier leaders left. The first one of all names the members:
        # whoever begins again with an empty log was not told of them, and could never stand. That entry carries
        # the cluster ID, so a log that has none yet gets one in the same way.
        self._append(b"", None if log.last_index and self.kinship.number else log.membership)
        self._since_heartbeat = 0

    def _track_members(self) -> None:
        # Whoever may still have a vote is needed where all have to agree (see Promises), and learns that it has none.
        members = self.log.membership.members | self.log.voters
        for peer in sorted(members - self.progress.keys() - {self.id}):
            self.progress[peer] = Progress(self.log.last_index + 1, self.config.max_inflight)

    # --- messages in -----------------------------------------------------------------------------

    def step(self, message: Message) -> None:
        """Take in a message from another node. Any message may be lost, late, repeated or out of order."""
        if message.term > self.term:
            if self.refusals.leaps(message.sender, message.term, self.term, forsaken=self._timer.forsaken):
                return
            if isinstance(message, VoteRequest):
                if self._lease_forbids(message):
                    self._answer_vote(message, granted=False)
                    return
                if not message.pre_vote:
                    self._become_follower(message.term, None)
            elif self._is_disruptive(message):
                return
            # A granted pre-vote names the term that was asked for, which nobody is in yet.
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
            case _:  # TimeoutNow, from the leader of this term, or from this node's own program
                asked = message.sender in (self.leader, self.id) and self._succession.hear(message)
                # No pre-vote: the others hear their leader well, and would say no.
                if asked and self.role is not Role.LEADER and self.id in self.log.voters:
                    self._campaign(forced=True)

    def _is_disruptive(self, message: Message) -> bool:
        """Whether a message of a higher term is the response of a member without a log, while there is a leader."""
        # A node of Orbit-RS has no pre-vote: after a pause it raises its term. No majority needs it, so it is ignored.
        if self.leader is None or not isinstance(message, VoteResponse | AppendEntriesResponse):
            return False
        return not self.promises.counts(message)

    def _lease_forbids(self, request: VoteRequest) -> bool:
        """Whether a leader may still count on this node: it was heard within the shortest election timeout (§6)."""
        # D was removed while it was cut off, and never learns of it. It hears no leader any more, stands in ever higher
        # terms, and would depose every leader by its term alone. So those who hear a leader do not even take over the
        # term. A lease rests on the same rule (thesis §6.4.1): while a majority hears the leader, nobody else wins. An
        # election that the leader itself has asked for is another matter.
        if not self.config.check_quorum or self._succession.includes(request):
            return False
        return self._timer.leased or (self.leader is not None and self._timer.recent)

    def _refuse_stale(self, message: Message) -> None:
        """Tell a leader or candidate of an old term that it is one (§5.1)."""
        # C was cut off, and has raised its term. Back again, it gets no votes, for the others have a leader (see
        # _lease_forbids), and it cannot follow that leader, whose term is too low. Were C silent, that would last for
        # ever; its answer carries the higher term, the leader steps down, and the next is elected in a term for all.
        # A pre-candidate is told as well: with the newest log and an old term it would wait for the votes of those who
        # have the newer term and an older log, and they for its. Late answers tell nothing of this term: no reply.
        if isinstance(message, VoteRequest):
            self._answer_vote(message, granted=False)
        elif isinstance(message, AppendEntriesRequest | InstallSnapshot):
            self._answer_append(message, self._after_persist, success=False)
        elif isinstance(message, VoteResponse):
            self._learn(message)

    def _on_vote_request(self, request: VoteRequest) -> None:
        if request.keeps_log and request.sender in self.log.voters:
            self._bootstrap.record(request.sender, has_log=request.last_log_index > 0)
        # A learner votes too: that it has no vote it knows from its own log, which may be behind. A and B gave C a vote
        # and A crashed before C had the entry: without C, B has one vote of three, and nobody is ever elected. Whose
        # votes count is the candidate's to know, whose log is at least as new.
        free = self.vote == request.sender or (self.vote is None and self.leader is None)
        # One that keeps no log never sends an entry as a leader: as long as it led, nothing would be committed.
        granted = (
            self.promises.counts(request)
            and (request.last_log_index > 0 or self._may_found(request.sender))
            # The term may be new here by a mere answer, which ended no lease.
            and (self._succession.includes(request) or not self._timer.leased)
            and (free or (request.pre_vote and request.term > self.term))
            and self.log.up_to_date(request.last_log_index, request.last_log_term)
        )
        if granted and not request.pre_vote:
            # Where two nodes have empty logs the cluster is new, and nothing is forgotten.
            self.newcomer = self.newcomer and request.last_log_index > 0
            self.vote = request.sender
            self._timer.elapsed = 0
        self._answer_vote(request, granted=granted)

    def _may_found(self, candidate: str) -> bool:
        """Whether the cluster can be as new as a candidate with an empty log believes."""
        if self._bootstrap.with_log:
            return False
        # Who was told of no members is to join a cluster that is there, or has lost its part in it.
        return not self.newcomer or self.log.membership.is_voter(self.id) or candidate in self.config.trusted

    def _answer_vote(self, request: VoteRequest, *, granted: bool) -> None:
        # A granted pre-vote is about the candidate's next term; everything else tells our own.
        term = request.term if granted else self.term
        about = request.pre_vote, request.context
        claim = request.claim if self.kinship.includes(request.claim) else 0
        # To say that one would vote promises nothing, so it does not wait for the disk.
        outbox = self._messages if request.pre_vote and self._settled else self._after_persist
        has_log = self.log.last_index > 0 and not request.last_log_index
        outbox.append(
            VoteResponse(
                term, self.id, request.sender, granted, *about, newcomer=self.newcomer, claim=claim, has_log=has_log
            )
        )

    def _learn(self, response: VoteResponse) -> None:
        self.kinship.confirm(response.claim)
        self._bootstrap.record(response.sender, has_log=response.has_log)
        # The others have voted long ago, and C, which stood still, answers now: nobody had to wait for it.
        if self.leader is None:
            self._timer.measure(response.context)

    def _on_vote_response(self, response: VoteResponse) -> None:
        self._learn(response)
        if not self.promises.counts(response):
            self._settle_peer(response.sender)
            return
        asked = Role.PRE_CANDIDATE if response.pre_vote else Role.CANDIDATE
        # A pre-vote that was granted for another term than the next is an old answer.
        current = not (response.pre_vote and response.granted) or response.term == self.term + 1
        if self.role is asked and current:
            self._bootstrap.settle(response.sender)
            self.promises.update(response.sender, newcomer=response.newcomer)
            self._count_vote(response.sender, granted=response.granted)

    def _accept_leader(self, leader: str) -> None:
        if self.role is not Role.FOLLOWER:
            self._become_follower(self.term, leader)
        self.leader = leader
        self._timer.hear_leader()

    def _on_append(self, request: AppendEntriesRequest) -> None:
        if not request.keeps_log:
            self.promises.counts(request)
        log, answer = self.log, match_entries(self.log, request)
        if answer is None:
            self.refusals.add(request.sender, "has other entries of the same terms: one of the two logs is made up")
            return
        if self.newcomer:
            # It may have voted in this term, and forgotten: if not for this leader, then for nobody who can still win.
            self.vote = self.vote or request.sender
            self.newcomer = request.admitted_log != log.log_id and request.sender not in self.config.trusted
        outbox = self._after_persist
        if answer["success"] and not request.entries and self._settled and not log.installing:
            # A leader that hears nothing steps down: that this node is there must not wait for a slow disk.
            answer["match"] = min(answer["match"], log.stable)
            outbox = self._messages
        self._answer_append(request, outbox, **answer)

    def _answer_append(
        self, request: AppendEntriesRequest | InstallSnapshot, outbox: list[Message], **fields: Any
    ) -> None:
        fields |= {"context": request.context, "log_id": self.log.log_id, "newcomer": self.newcomer}
        outbox.append(AppendEntriesResponse(self.term, self.id, request.sender, **fields))

    def _on_append_response(self, response: AppendEntriesResponse) -> None:
        progress = self.progress.get(response.sender)
        if progress is None or not self.electorate.hear(response):
            return
        promised = self.promises.counts(response)
        if promised:
            progress.active = True
            progress.acked = max(progress.acked, response.context)
            if self._reads:
                self._reads.confirm(self.electorate.answered(self._rounds.number))
        if not response.success:
            hint = self.log.conflict(response.match, response.match_term)
            if progress.reject(response.rejected, hint):
                self._dirty = True
            return
        self._dirty = True
        if not promised:
            progress.follow(response.match)
            return
        if progress.acknowledge(response.match):
            self._maybe_commit()
        if response.sender == self.transferee:
            self._finish_transfer(response.sender)

    # --- the leader's work -----------------------------------------------------------------------

    def _maybe_commit(self) -> None:
        """Commit what a majority has, if it is of this term (§5.4.2); what is before it is committed with it."""
        log = self.log
        index = self.electorate.stored()
        # Figure 8: S1, leader of term 4, has brought its entry of term 2 to a majority. S5's log ends in term 3, which
        # is newer: S5 can be elected without S1 and replace that entry everywhere. Only once an entry of term 4 is on
        # a majority as well, no such log can win any more.
        if index <= log.commit or log.term(index) != self.term:
            return
        for entry in log.slice(log.commit + 1, index):
            self._uncommitted -= min(self._uncommitted, len(entry.command))
        log.commit_to(index)
        self._dirty = True
        self._reads.begin_term()
        if log.membership_index <= index:
            self._after_membership(log.membership)

    def _after_membership(self, membership: Membership) -> None:
        """The latest membership is committed: end a joint one, or step down if it is without this node (§6)."""
        if membership.joint:
            self._append(b"", membership.leave_joint())
        elif self.id not in membership.voters:
            self.tell_commit()
            self._flush()  # the others learn of it before this node falls silent
            self._become_follower(self.term, None)

    def _begin_reads(self) -> None:
        """Start a round for the reads that came since the last, or answer them from the lease."""
        # What was committed before the question is not above this commit index, if this node leads now; a round that
        # begins after the question proves that it does. One round serves all the reads that came since the last.
        tokens, self._reads.fresh = self._reads.fresh, []
        lease = self.config.lease_reads and not self._lease_lost
        lease = lease and self._rounds.lease_holds(self.electorate.answered(self._rounds.number), self.now)
        if not lease:
            self._send_heartbeats()
        for token in tokens:
            self._reads.add(token, self.log.commit, self._rounds.number)
        self._reads.confirm(self._rounds.number if lease else self.electorate.answered(self._rounds.number))

    def _finish_transfer(self, target: str) -> None:
        if self.progress[target].match == self.log.last_index:
            self._messages += self._succession.begin(self.term, target, self.progress)
            self._lease_lost = True  # voters will not respect the lease in the election that follows

    def _send_heartbeats(self) -> None:
        """Ask every member whether this node still leads; the answer also tells whether requests were lost."""
        self._since_heartbeat = 0
        self._messages += self._replicator.heartbeats(self._rounds.begin(self.now))

    def _flush(self) -> None:
        """Send each member what it may have now."""
        self._dirty = False
        self._messages += self._replicator.appends(self._rounds.number)

    def tell_commit(self) -> None:
        """Have the others told at once of what is committed: else the next entries do it, or the next tick but one."""
        self._dirty |= self._replicator.fall_due(at_once=True)

    # --- results out -----------------------------------------------------------------------------

    @property
    def hard_state(self) -> HardState:
        """What has to be durable now, beside the log."""
        return HardState(self.term, self.vote, self.newcomer)

    @property
    def has_ready(self) -> bool:
        """Whether :meth:`ready` has something to do."""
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
        """Whether term and vote are durable as they are."""
        durable = self._durable
        return self.term == durable.term and self.vote == durable.vote and self.newcomer is durable.newcomer

    def _must_persist(self) -> bool:
        return self.log.unstable or not self._settled

    def ready(self) -> Ready:
        """Hand out what has to be done now; see :class:`Ready` for the order."""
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
        self._persisting = now = self.hard_state
        snapshot, entries = self.log.persist()
        return Ready(now if now != self._durable else None, entries, snapshot, *rest)

    def advance(self) -> None:
        """Take note that what the last Ready had to persist is durable. Its later messages may be sent from now on."""
        if self._persisting is None:
            return
        self._durable, self._persisting = self._persisting, None
        self.log.persisted()
        if self.role is Role.LEADER:
            self._maybe_commit()
        elif self.role is Role.CANDIDATE and self._durable == self.hard_state:
            self._count_vote(self.id, granted=True)

    def status(self) -> CoreStatus:
        """Return what this node knows."""
        matches = {peer: progress.match for peer, progress in self.progress.items()}
        log = self.log
        return CoreStatus(
            self.role, self.term, self.leader, log.last_index, log.commit, log.applied, log.membership, matches
        )

    def __repr__(self) -> str:
        return f"<RaftCore {self.id} {self.role.value} of term {self.term}, {self.log!r}>"
