"""Configuration of the sans-IO Raft algorithm, in ticks and bytes."""

from __future__ import annotations

from dataclasses import dataclass

from orbit_net._base.public import set_module
from orbit_net._base.validation import wholes
from orbit_net.errors import ConfigurationError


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

    def __post_init__(self) -> None:
        wholes(self, "election_ticks", "election_spread", "heartbeat_ticks")
        wholes(self, "max_entries", "max_bytes", "max_inflight", "max_uncommitted")
        if self.election_ticks <= self.heartbeat_ticks:
            raise ConfigurationError(
                f"election_ticks is {self.election_ticks!r}; it must be above heartbeat_ticks, {self.heartbeat_ticks!r}"
            )
        if self.lease_reads and not self.check_quorum:
            raise ConfigurationError("lease_reads requires check_quorum, which makes followers respect the lease")
