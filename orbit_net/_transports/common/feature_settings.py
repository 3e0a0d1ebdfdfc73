"""The settings of Raft and of two-phase commit. A node's configuration has them without importing either."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field, replace
from typing import Any, Final

from orbit_net._base.public import set_module
from orbit_net._base.validation import (
    Seconds,
    SecondsRange,
    Timeout,
    duration,
    instance,
    invalid_argument,
    seconds,
    seconds_range,
    settle,
    timeout_of,
    wholes,
)
from orbit_net.errors import ConfigurationError
from orbit_net.model import NodeId

MAX_RAFT_MEMBERS: Final = 1_000
"""The leader replicates to each member, so larger clusters are impractical."""
_IDLE_HEARTBEATS: Final = 4
"""Heartbeats of an idle group in its shortest election timeout. Two may be lost."""


class _OwnInterval(float):
    """A node's default heartbeat interval, which grows while the group is idle. One that a program sets is exact."""


@set_module("orbit_net.raft")
@dataclass(frozen=True, slots=True, kw_only=True)
class CoreConfig:
    """Parameters of the Raft algorithm. Times are in ticks and sizes in bytes.

    At 10 ms per tick, the defaults give the paper's 150–300 ms election timeout and 50 ms heartbeat (§9.3).

    Args:
        election_ticks: Minimum time without a leader before a follower starts an election.
        election_spread: Range of the random time added to ``election_ticks``.
        heartbeat_ticks: Time between heartbeats.
        max_entries: Maximum entries in one AppendEntries request.
        max_bytes: Maximum command bytes in one request, and the maximum size of a command.
        max_inflight: Maximum unacknowledged requests per follower.
        max_uncommitted: Maximum uncommitted command bytes on the leader. Further proposals are rejected.
        pre_vote: Use pre-vote (thesis §9.6), so that a partitioned node does not raise the term.
        check_quorum: Make a leader step down when it loses contact with a majority (thesis §6.2).
        lease_reads: Serve reads from the leader lease, without a heartbeat round (thesis §6.4.1). Requires
            ``check_quorum`` and clocks that run at nearly the same rate.
        trusted: Names of Orbit-RS members that persist their log and votes, and so count towards a quorum.
        idle_heartbeat_ticks: A longer time between heartbeats while all members have everything and respond, or 0.
    """

    election_ticks: int = 15
    election_spread: int = 15
    heartbeat_ticks: int = 5
    max_entries: int = 100
    max_bytes: int = 1_048_576
    max_inflight: int = 64
    max_uncommitted: int = 16_777_216
    pre_vote: bool = True
    check_quorum: bool = True
    lease_reads: bool = False
    trusted: frozenset[str] = frozenset()
    idle_heartbeat_ticks: int = 0

    def __post_init__(self) -> None:
        wholes(self, "election_ticks", "election_spread", "heartbeat_ticks")
        wholes(self, "max_entries", "max_bytes", "max_inflight", "max_uncommitted")
        if self.election_ticks <= self.heartbeat_ticks:
            raise ConfigurationError(
                f"election_ticks is {self.election_ticks!r}; it must be above heartbeat_ticks, {self.heartbeat_ticks!r}"
            )
        idle = self.idle_heartbeat_ticks
        if idle != 0 and not (type(idle) is int and self.heartbeat_ticks <= idle < self.election_ticks):
            raise invalid_argument(
                "CoreConfig.idle_heartbeat_ticks", idle, "0, or from heartbeat_ticks to election_ticks"
            )
        if self.lease_reads and not self.check_quorum:
            raise ConfigurationError("lease_reads requires check_quorum, which makes followers respect the lease")


@set_module("orbit_net.raft")
@dataclass(frozen=True, slots=True, kw_only=True)
class RaftConfig:
    """Timeouts and limits of a Raft node. Times are seconds or :class:`~datetime.timedelta`.

    Args:
        election_timeout: Range of the randomised election timeout. The default, 150 to 300 ms, is that of the Raft
            paper (§9.3) and suits one data centre. A ``NodeConfig`` without a ``RaftConfig`` uses up to 1 to 2 s.
        heartbeat_interval: Time between the leader's heartbeats. The default tolerates two lost heartbeats.
        tick: Resolution of both timers. Followers learn of a commit within two ticks.
        snapshot_threshold: Applied entries after which the log is compacted; 64 MiB of entries also trigger it. Half of
            them are kept, so that a slightly lagging member needs no snapshot.
        max_snapshot: Maximum size of a received snapshot, in bytes. By default 45 % of the free disk space, since a
            member needs room for two copies, and at least 1 GiB.
        proposal_timeout: Default timeout of proposals and reads.
        trusted: Orbit-RS nodes that are known to persist their log and votes, and so count towards a quorum. Listing
            one that does not can lose acknowledged writes.
        core: Batch sizes, flow control and optional features of the algorithm.
        forward: Send this node's proposals and reads to the leader, and wait through elections, instead of raising
            ``NotLeader``. Leave it off if the program relies on ``NotLeader`` to act only on the leader.
        max_idempotency_keys: Maximum keys that the group retains; a million need about 400 MB. At the limit, the oldest
            key without an ``idempotency_ttl`` is evicted once it is ten minutes old. Give all members the same value.
    """

    election_timeout: SecondsRange = seconds_range(0.15, 0.3)
    heartbeat_interval: Seconds = seconds(0.05)
    tick: Seconds = seconds(0.01)
    snapshot_threshold: int = 10_000
    max_snapshot: int | None = None
    proposal_timeout: Seconds = seconds(5.0)
    trusted: Collection[NodeId] = ()
    core: CoreConfig = field(default_factory=CoreConfig)
    forward: bool = False
    max_idempotency_keys: int = 1_000_000

    def __post_init__(self) -> None:
        if type(self.heartbeat_interval) is not _OwnInterval:
            settle(self, "heartbeat_interval")
        settle(self, "tick", "proposal_timeout")
        object.__setattr__(self, "election_timeout", _range(self.election_timeout))
        low, high = self.election_timeout
        # §5.6: broadcastTime ≪ electionTimeout ≪ MTBF. A timeout below the heartbeat interval would depose healthy
        # leaders, and one without a range would cause split votes.
        if not 0 < self.tick <= self.heartbeat_interval < low < high:
            raise ConfigurationError(
                f"invalid RaftConfig: tick {self.tick:g}, heartbeat_interval {self.heartbeat_interval:g} and "
                f"election_timeout {low:g}–{high:g} must be in increasing order"
            )
        wholes(self, "snapshot_threshold", "max_idempotency_keys")
        if self.max_snapshot is not None:
            wholes(self, "max_snapshot")
        given: Any = self.trusted
        if not isinstance(given, Collection) or not all(isinstance(node, NodeId) for node in given):
            raise invalid_argument("RaftConfig.trusted", given, "a collection of NodeId")
        instance("RaftConfig.core", self.core, CoreConfig, optional=False)
        instance("RaftConfig.forward", self.forward, bool, optional=False)
        self.in_ticks()

    def limit(self, timeout: Timeout) -> float:
        """Return the timeout of a Raft proposal or read in seconds: ``timeout``, or ``proposal_timeout`` if None."""
        return self.proposal_timeout if timeout is None else timeout_of(timeout)

    def in_ticks(self) -> CoreConfig:
        """Return the Raft algorithm's parameters (:class:`CoreConfig`), with the timeouts converted to clock ticks."""
        low, high = self.election_timeout
        election, heartbeat = round(low / self.tick), max(1, round(self.heartbeat_interval / self.tick))
        is_exact = type(self.heartbeat_interval) is not _OwnInterval or self.core.lease_reads or self.trusted
        return replace(
            self.core,
            election_ticks=election,
            election_spread=max(1, round((high - low) / self.tick)),
            heartbeat_ticks=heartbeat,
            idle_heartbeat_ticks=0 if is_exact else max(heartbeat, election // _IDLE_HEARTBEATS),
            trusted=self.core.trusted.union(map(str, self.trusted)),
        )


def _range(given: Any) -> tuple[float, float]:
    name = "RaftConfig.election_timeout"
    if not isinstance(given, (tuple, list)) or len(given) != 2:
        raise invalid_argument(name, given, "a pair (minimum, maximum) of durations")
    low, high = given
    return duration(f"{name}[0]", low), duration(f"{name}[1]", high)


MEMBER_CONFIG: Final = RaftConfig(
    forward=True, election_timeout=(1.0, 2.0), heartbeat_interval=_OwnInterval(0.05), proposal_timeout=15.0
)
"""The default of a ``RaftMember`` and an ``EmbeddedNode``. A proposal outlasts several elections."""


@set_module("orbit_net.transactions")
@dataclass(frozen=True, slots=True, kw_only=True)
class TransactionConfig:
    """Timeouts and limits of a transaction coordinator. Times are seconds or :class:`~datetime.timedelta`.

    Args:
        timeout: Limit for collecting the votes, after which the transaction aborts.
        idle_timeout: Limit between the start of a transaction and its commit request.
        completion_timeout: How long ``commit_transaction`` waits for acknowledgements after the decision. Delivery
            continues in the background.
        resend_initial: First delay before a message without a response is resent. It doubles each time.
        resend_max: Maximum delay between resends.
        lock_timeout: Limit for waiting behind this coordinator's earlier transactions on the same actors. The abort is
            retryable.
        max_transactions: Maximum unfinished transactions. Further ones are rejected.
        max_operations: Maximum operations in one transaction.
    """

    timeout: Seconds = seconds(30.0)
    idle_timeout: Seconds = seconds(60.0)
    completion_timeout: Seconds = seconds(5.0)
    resend_initial: Seconds = seconds(0.5)
    resend_max: Seconds = seconds(10.0)
    lock_timeout: Seconds = seconds(5.0)
    max_transactions: int = 1_000
    max_operations: int = 1_000

    def __post_init__(self) -> None:
        settle(self, "timeout", "idle_timeout", "completion_timeout", "resend_initial", "resend_max", "lock_timeout")
        if self.resend_initial > self.resend_max:
            raise ConfigurationError(
                f"TransactionConfig.resend_initial is {self.resend_initial:g}; "
                f"it must be at most resend_max, {self.resend_max:g}"
            )
        wholes(self, "max_transactions", "max_operations")


@set_module("orbit_net.transactions")
@dataclass(frozen=True, slots=True, kw_only=True)
class ParticipantConfig:
    """Timeouts and limits of one node's transaction participants. Times are seconds or :class:`~datetime.timedelta`.

    A vote is *in doubt* from a yes until the coordinator's decision arrives. ``max_in_doubt`` and ``max_doubt_size``
    are shared among coordinators, so that a stalled one cannot block the others: a single coordinator may use half, two
    may use a third each, and so on. Beyond its share, a coordinator gets retryable no votes.

    Args:
        ask_initial: Delay before an in-doubt participant first queries the coordinator. It doubles each time.
        ask_max: Maximum delay between queries.
        remembered: Maximum commits retained per coordinator, to detect duplicates. A transaction counts once for each
            of its actors on this node. Above this limit, the older half of the commits is discarded. A request to
            prepare a transaction as old as the discarded ones gets a no vote.
        lock_timeout: Limit for waiting for a locked actor. Waiting for an older transaction ends sooner, after a few
            typical lock durations.
        max_waiting: Maximum transactions waiting for one actor.
        max_in_doubt: Maximum yes votes that wait for a decision.
        max_doubt_size: Maximum total characters of the actor states prepared by those votes.
    """

    ask_initial: Seconds = seconds(1.0)
    ask_max: Seconds = seconds(30.0)
    remembered: int = 10_000
    lock_timeout: Seconds = seconds(1.0)
    max_waiting: int = 64
    max_in_doubt: int = 10_000
    max_doubt_size: int = 64 * 1024 * 1024

    def __post_init__(self) -> None:
        settle(self, "ask_initial", "ask_max", "lock_timeout")
        if self.ask_initial > self.ask_max:
            raise ConfigurationError(
                f"ParticipantConfig.ask_initial is {self.ask_initial:g}; it must be at most ask_max, {self.ask_max:g}"
            )
        wholes(self, "remembered", "max_waiting", "max_in_doubt", "max_doubt_size")
