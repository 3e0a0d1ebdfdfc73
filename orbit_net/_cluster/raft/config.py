"""Configuration of a Raft node."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field, replace
from typing import Any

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
from orbit_net._cluster.raft.core.config import CoreConfig
from orbit_net.errors import ConfigurationError
from orbit_net.model import NodeId


@set_module("orbit_net.raft")
@dataclass(frozen=True, slots=True, kw_only=True)
class RaftConfig:
    """Timeouts and limits of a Raft node. Times are seconds or :class:`~datetime.timedelta`.

    Args:
        election_timeout: Range of the randomised election timeout. The default, 150 to 300 ms, is that of the Raft
            paper (§9.3) and suits one data centre.
        heartbeat_interval: Time between the leader's heartbeats. The default tolerates two lost heartbeats.
        tick: Resolution of both timers. Followers learn of a commit within two ticks.
        snapshot_threshold: Applied entries after which the log is compacted; 64 MiB of entries also trigger it. Half of
            them are kept, so that a slightly lagging member needs no snapshot.
        max_snapshot: Maximum size of a received snapshot, in bytes.
        proposal_timeout: Default timeout of proposals and reads.
        trusted: Orbit-RS nodes that are known to persist their log and votes, and so count towards a quorum. Listing
            one that does not can lose acknowledged writes.
        core: Batch sizes, flow control and optional features of the algorithm.
    """

    election_timeout: SecondsRange = seconds_range(0.15, 0.3)
    heartbeat_interval: Seconds = seconds(0.05)
    tick: Seconds = seconds(0.01)
    snapshot_threshold: int = 10_000
    max_snapshot: int = 1_073_741_824
    proposal_timeout: Seconds = seconds(5.0)
    trusted: Collection[NodeId] = ()
    core: CoreConfig = field(default_factory=CoreConfig)

    def __post_init__(self) -> None:
        settle(self, "heartbeat_interval", "tick", "proposal_timeout")
        object.__setattr__(self, "election_timeout", _range(self.election_timeout))
        low, high = self.election_timeout
        # §5.6: broadcastTime ≪ electionTimeout ≪ MTBF. A timeout below the heartbeat interval would depose healthy
        # leaders, and one without a range would cause split votes.
        if not 0 < self.tick <= self.heartbeat_interval < low < high:
            raise ConfigurationError(
                f"invalid RaftConfig: tick {self.tick:g}, heartbeat_interval {self.heartbeat_interval:g} and "
                f"election_timeout {low:g}–{high:g} must be in increasing order"
            )
        wholes(self, "snapshot_threshold", "max_snapshot")
        given: Any = self.trusted
        if not isinstance(given, Collection) or not all(isinstance(node, NodeId) for node in given):
            raise invalid_argument("RaftConfig.trusted", given, "a collection of NodeId")
        instance("RaftConfig.core", self.core, CoreConfig, optional=False)
        self.in_ticks()

    def limit(self, timeout: Timeout) -> float:
        """Return the timeout of a Raft proposal or read in seconds: ``timeout``, or ``proposal_timeout`` if None."""
        return self.proposal_timeout if timeout is None else timeout_of(timeout)

    def in_ticks(self) -> CoreConfig:
        """Return the Raft algorithm's parameters (:class:`CoreConfig`), with the timeouts converted to clock ticks."""
        low, high = self.election_timeout
        return replace(
            self.core,
            election_ticks=round(low / self.tick),
            election_spread=max(1, round((high - low) / self.tick)),
            heartbeat_ticks=max(1, round(self.heartbeat_interval / self.tick)),
            trusted=self.core.trusted.union(map(str, self.trusted)),
        )


def _range(given: Any) -> tuple[float, float]:
    name = "RaftConfig.election_timeout"
    if not isinstance(given, (tuple, list)) or len(given) != 2:
        raise invalid_argument(name, given, "a pair (minimum, maximum) of durations")
    low, high = given
    return duration(f"{name}[0]", low), duration(f"{name}[1]", high)
