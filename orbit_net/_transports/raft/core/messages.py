"""Data types of the Raft algorithm: log entries, persistent state, RPC messages and batches of pending work."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, field
from enum import Enum
from typing import TYPE_CHECKING, TypeAlias

from orbit_net._base.public import set_module
from orbit_net._transports.common.model.frozen import quick_constructor
from orbit_net._transports.raft.core.membership import Membership
from orbit_net.errors import ConfigurationError, NotLeader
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


def not_leader(leader: str | None) -> NotLeader:
    """Return the error that names ``leader``, also as a :class:`NodeId`."""
    error = NotLeader(leader)
    if leader is not None:
        with suppress(ConfigurationError):  # a core that is driven by hand may use any names
            error.leader_id = NodeId.parse(leader)
    return error


@set_module("orbit_net.raft")
class Role(Enum):
    """The role of a Raft node in its current term. A learner has the role of a follower."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


@set_module("orbit_net.raft")
@quick_constructor
@dataclass(frozen=True, slots=True)
class Entry:
    """A Raft log entry. One without ``command`` and ``membership`` is the no-op that starts a term (§8).

    ``timestamp`` is the leader's clock at creation, in Unix milliseconds. ``context`` carries the proposer's trace
    context to other nodes and is not stored. Neither affects the Raft algorithm.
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
    """The Raft state that must be persisted besides the log: the current term and the vote (figure 2).

    ``newcomer`` is set while a node that started with an empty log has not caught up. Such a node does not count
    towards a quorum.
    """

    term: int = 0
    vote: str | None = None
    newcomer: bool = False


@set_module("orbit_net.raft")
@dataclass(frozen=True, slots=True)
class Snapshot:
    """A snapshot of the state machine at log ``index`` and ``term``, with the membership at that point (§7).

    ``data`` is the state as chunks of any size, or as bytes. A stored snapshot reads its chunks from disk on each
    iteration.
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
    """A RequestVote request (Raft figure 2), or with ``pre_vote`` a pre-vote request, which changes no term.

    ``transfer`` marks an election for a leadership transfer, in which nodes vote although they have a leader (Raft
    thesis §3.10). ``context`` is echoed in the response. ``keeps_log`` is false if the sender persists no log.
    ``claim`` is a cluster ID (the random number that identifies a cluster) that the sender asks the voter to confirm.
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
        """The candidate that requests the vote. An alias of ``sender``, named as in the Raft paper."""
        return _NodeName(self.sender)


@set_module("orbit_net.raft")
@dataclass(frozen=True, slots=True)
class VoteResponse:
    """The response to a Raft :class:`VoteRequest`. A granted pre-vote carries the request's term, not the voter's.

    ``keeps_log`` is false if the voter persists no log, and ``newcomer`` is true if it started with an empty log and
    has not caught up. ``claim`` repeats the cluster ID that the candidate asked to have confirmed, if it is that of the
    voter's cluster. ``has_log`` informs a candidate with an empty log that the voter has entries.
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
        """Whether the vote was granted. An alias of ``granted``, named as in the Raft paper."""
        return self.granted

    @property
    def voter_id(self) -> str:
        """The node that answered the vote request. An alias of ``sender``, named as in the protobuf message."""
        return _NodeName(self.sender)


@set_module("orbit_net.raft")
@dataclass(frozen=True, slots=True)
class AppendEntriesRequest:
    """An AppendEntries request (figure 2). A heartbeat has no entries.

    ``context`` is echoed in the response. A member that starts with an empty log does not count towards quorums until
    it has caught up; the leader then sends the ID of that member's log as ``admitted_log``. ``keeps_log`` is false if
    the leader persists no log, as is assumed of a heartbeat from Orbit-RS.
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
        """The leader that sent the request. An alias of ``sender``, named as in the Raft paper."""
        return _NodeName(self.sender)


@set_module("orbit_net.raft")
@dataclass(frozen=True, slots=True)
class AppendEntriesResponse:
    """The response to :class:`AppendEntriesRequest` and :class:`InstallSnapshot`.

    On success, the follower's log matches the leader's up to ``match``. On rejection, ``rejected`` is the request's
    ``prev_log_index``, and ``match`` and ``match_term`` are a hint: the last entry that can match (end of §5.3).
    ``log_id`` changes when the follower has lost its log.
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
        """The follower that sent the response. An alias of ``sender``, named as in the protobuf message."""
        return _NodeName(self.sender)


@set_module("orbit_net.raft")
@dataclass(frozen=True, slots=True)
class InstallSnapshot:
    """An InstallSnapshot request (§7, figure 13) with the whole snapshot. The transport splits it into chunks."""

    term: int
    sender: str
    target: str
    snapshot: Snapshot
    context: int = 0


@set_module("orbit_net.raft")
@dataclass(frozen=True, slots=True)
class TimeoutNow:
    """The leader's request that ``successor``, by default ``target``, start an election now (thesis §3.10).

    It is sent to all members, because they would otherwise deny votes while they have a leader.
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
    """The outcome of a ReadIndex request: serve the read once ``index`` is applied. None means leadership was lost."""

    token: int
    index: int | None


@set_module("orbit_net.raft")
@dataclass(frozen=True, slots=True)
class CoreStatus:
    """The state of one Raft node. ``matches`` has each follower's match index, and is empty except on a leader."""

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
    """A batch of work from the sans-IO Raft algorithm: state to persist, messages to send and entries to apply.

    1. Send ``messages`` at any time.
    2. If :attr:`persists`, persist ``hard_state``, ``snapshot`` and ``entries``, in this order. An entry replaces
       those stored at its index and above; a snapshot replaces the whole log.
    3. Then send ``messages_after_persist`` and, if :attr:`persists`, call :meth:`RaftCore.advance`.
    4. Restore the state machine from ``snapshot``, then apply ``committed`` in order. This may precede step 2,
       because all of it is already durable on this node or on a majority.

    :class:`RaftCore` may process further messages and ticks between steps 2 and 3. Until ``advance``, further ``Ready``
    objects have nothing to persist.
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
        """Whether there is anything to persist."""
        return self.hard_state is not None or bool(self.entries) or self.snapshot is not None
