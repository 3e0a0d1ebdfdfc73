"""What the core says and hears: entries, state to persist, messages between nodes, and ``Ready``."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import Enum
from typing import TYPE_CHECKING, TypeAlias

from orbit_net._base.public import set_module
from orbit_net._cluster.raft.core.membership import Membership
from orbit_net.model import NodeId

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping


Context: TypeAlias = "tuple[tuple[str, str], ...]"


class _NodeName(str):
    """The name of a node. It also equals the node's :class:`NodeId`, which is what Orbit-RS has in these fields."""

    __slots__ = ()
    __hash__ = str.__hash__

    def __eq__(self, other: object) -> bool:
        return super().__eq__(str(other) if isinstance(other, NodeId) else other)

    def __ne__(self, other: object) -> bool:
        return not self == other


@set_module("orbit_net.raft")
class Role(Enum):
    """What a node is in its term. A learner is a follower without a vote."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


@set_module("orbit_net.raft")
@dataclass(frozen=True, slots=True)
class Entry:
    """One place of the log. Without ``command`` and ``membership`` it is the no-op that begins a term (§8).

    ``timestamp`` is when the leader made it, in milliseconds since 1970, and ``context`` what observers of the proposer
    say to those of the other nodes; it is not stored. The core looks at neither.
    """

    term: int
    index: int
    command: bytes = b""
    membership: Membership | None = None
    timestamp: int = 0
    context: Context = field(default=(), compare=False, repr=False)


@set_module("orbit_net.raft")
@dataclass(frozen=True, slots=True)
class HardState:
    """What must survive a restart beside the log (figure 2, *persistent state*).

    ``newcomer``: the log may be younger than the cluster, see :class:`QuorumEligibility`.
    """

    term: int = 0
    vote: str | None = None
    newcomer: bool = False


@set_module("orbit_net.raft")
@dataclass(frozen=True, slots=True)
class Snapshot:
    """The state machine after the entry ``index``, which has ``term``, and the membership in force there (§7).

    ``data`` is the state in pieces of any size. Of a stored snapshot they are read from the disk, by each iteration.
    Bytes count as one piece.
    """

    index: int = 0
    term: int = 0
    membership: Membership = field(default_factory=Membership)
    data: Iterable[bytes] = ()

    def __post_init__(self) -> None:
        given: object = self.data
        if type(given) is bytes:
            object.__setattr__(self, "data", _OnePiece(given))


class _OnePiece(bytes):
    """Snapshot data that was given as bytes: it is still bytes, and iterates as a single piece."""

    __slots__ = ()

    def __iter__(self) -> Iterator[bytes]:  # type: ignore[override]
        if self:
            yield self[:]


@set_module("orbit_net.raft")
@dataclass(frozen=True, slots=True)
class VoteRequest:
    """RequestVote (figure 2). ``pre_vote``: would you vote for me in ``term``? Nobody changes its term for it.

    ``transfer``: the leader itself has asked for this election, so its lease does not count (thesis §3.10).
    ``context`` is repeated in the answer. For ``keeps_log`` see :class:`QuorumEligibility`, for
    ``claim`` :class:`~orbit_net._cluster.raft.core.cluster_id.ClusterId`.
    """

    term: int
    sender: str
    target: str
    last_log_index: int
    last_log_term: int
    pre_vote: bool = False
    transfer: bool = False
    context: int = 0
    keeps_log: bool = field(default=True, repr=False)
    claim: int = field(default=0, repr=False)

    @property
    def candidate_id(self) -> str:
        """Figure 2's name for the ``sender``."""
        return _NodeName(self.sender)


@set_module("orbit_net.raft")
@dataclass(frozen=True, slots=True)
class VoteResponse:
    """The answer to :class:`VoteRequest`. A granted pre-vote has the term that was asked for.

    For ``keeps_log`` and ``newcomer`` see :class:`QuorumEligibility`; ``claim`` is that of the
    request if it is right. ``has_log`` tells a candidate with an empty log that the voter's is not empty.
    """

    term: int
    sender: str
    target: str
    granted: bool
    pre_vote: bool = False
    context: int = 0
    keeps_log: bool = field(default=True, repr=False)
    newcomer: bool = False
    claim: int = field(default=0, repr=False)
    has_log: bool = field(default=False, repr=False)

    @property
    def vote_granted(self) -> bool:
        """Figure 2's name for ``granted``."""
        return self.granted

    @property
    def voter_id(self) -> str:
        """The wire's name for the ``sender``."""
        return _NodeName(self.sender)


@set_module("orbit_net.raft")
@dataclass(frozen=True, slots=True)
class AppendEntriesRequest:
    """AppendEntries (figure 2); a heartbeat has no entries. ``context`` is repeated in the answer.

    ``admitted_log`` is that of a newcomer whose word counts from now on. ``keeps_log`` is false for a heartbeat of a
    leader of Orbit-RS; the receiver sets it.
    """

    term: int
    sender: str
    target: str
    prev_log_index: int
    prev_log_term: int
    entries: tuple[Entry, ...] = ()
    leader_commit: int = 0
    context: int = 0
    admitted_log: int = 0
    keeps_log: bool = field(default=True, repr=False)

    @property
    def leader_id(self) -> str:
        """Figure 2's name for the ``sender``."""
        return _NodeName(self.sender)


@set_module("orbit_net.raft")
@dataclass(frozen=True, slots=True)
class AppendEntriesResponse:
    """The answer to :class:`AppendEntriesRequest` and :class:`InstallSnapshot`.

    With ``success``, the log agrees with the leader's up to ``match``. Without, ``rejected`` is the ``prev_log_index``
    that did not fit, and the logs can agree at ``match``, which has ``match_term``, at the latest (§5.3, last part).
    ``log_id`` tells a log from one that the node had before.
    """

    term: int
    sender: str
    target: str
    success: bool
    match: int = 0
    match_term: int = 0
    rejected: int = 0
    last_log_index: int = 0
    context: int = 0
    keeps_log: bool = field(default=True, repr=False)
    log_id: int = field(default=0, repr=False)
    newcomer: bool = False

    @property
    def follower_id(self) -> str:
        """The wire's name for the ``sender``."""
        return _NodeName(self.sender)


@set_module("orbit_net.raft")
@dataclass(frozen=True, slots=True)
class InstallSnapshot:
    """InstallSnapshot (§7, figure 13), whole: chunks are the transport's business."""

    term: int
    sender: str
    target: str
    snapshot: Snapshot
    context: int = 0


@set_module("orbit_net.raft")
@dataclass(frozen=True, slots=True)
class TimeoutNow:
    """The leader asks for an election at once, in which ``successor`` stands: ``target`` if it is empty (thesis §3.10).

    The other members are told as well, for they hear a leader, and vote for nobody else.
    """

    term: int
    sender: str
    target: str
    context: int = 0
    successor: str = ""


Message: TypeAlias = (
    VoteRequest | VoteResponse | AppendEntriesRequest | AppendEntriesResponse | InstallSnapshot | TimeoutNow
)


@set_module("orbit_net.raft")
@dataclass(frozen=True, slots=True)
class ReadState:
    """The answer to a read: serve it once ``index`` is applied. None: leadership was lost, ask again elsewhere."""

    token: int
    index: int | None


@set_module("orbit_net.raft")
@dataclass(frozen=True, slots=True)
class CoreStatus:
    """What one node knows. ``matches`` is empty unless it leads."""

    role: Role
    term: int
    leader: str | None
    last_index: int
    commit: int
    applied: int
    membership: Membership
    matches: Mapping[str, int]


@set_module("orbit_net.raft")
@dataclass(frozen=True, slots=True)
class Ready:
    """What has to be done now, in this order where it says so.

    1. Send ``messages`` at any time.
    2. When :attr:`persists`: make ``hard_state``, ``snapshot`` and ``entries`` durable, in this order. An entry
       replaces what is stored at its index and above; a snapshot replaces the whole log.
    3. Then send ``messages_after_persist``, and, when :attr:`persists`, call :meth:`RaftCore.advance`.
    4. Restore the state machine from ``snapshot``, then apply ``committed``, in order. This may be done before 2: all
       of it is durable on this node already, or on a majority.

    The core can be stepped between 2 and 3; until ``advance`` further Readys have nothing to persist.
    """

    hard_state: HardState | None = None
    entries: tuple[Entry, ...] = ()
    snapshot: Snapshot | None = None
    messages: tuple[Message, ...] = ()
    messages_after_persist: tuple[Message, ...] = ()
    committed: tuple[Entry, ...] = ()
    reads: tuple[ReadState, ...] = ()

    @property
    def persists(self) -> bool:
        """Whether anything has to become durable."""
        return self.hard_state is not None or bool(self.entries) or self.snapshot is not None
