"""The settings of a node: its times, and those of the core."""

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
    """Times in seconds, or as :class:`~datetime.timedelta`.

    ``election_timeout`` is the range of the random time after which a silent leader is taken for lost; the paper's 150
    to 300 ms (§9.3) suit nodes in one place. ``heartbeat_interval`` leaves room for two lost heartbeats. ``tick`` is
    the grain of both; within two of them the others apply what the leader has applied. After ``snapshot_threshold``
    applied entries, or 64 MiB of them, the log is compacted; half of it stays, so that a member that is a little behind
    needs no snapshot. Snapshots of other nodes may have ``max_snapshot`` bytes. ``proposal_timeout`` bounds a proposal
    or a read whose caller gives no time. ``core`` holds what has nothing to do with time.

    ``trusted`` names the nodes of another kind (Orbit-RS) that are known to keep their log and their votes over a
    crash: what they say counts as a promise. One that does not keep them loses what was acknowledged to callers.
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
        # §5.6: broadcastTime ≪ electionTimeout ≪ MTBF. A timeout below the heartbeat would depose every leader in good
        # health, and one without a range would have all stand for election at once.
        if not 0 < self.tick <= self.heartbeat_interval < low < high:
            raise ConfigurationError(
                f"tick {self.tick:g}, heartbeat_interval {self.heartbeat_interval:g} and election_timeout "
                f"{low:g}–{high:g} have to rise in this order"
            )
        wholes(self, "snapshot_threshold", "max_snapshot")
        given: Any = self.trusted
        if not isinstance(given, Collection) or not all(isinstance(node, NodeId) for node in given):
            raise invalid_argument("RaftConfig.trusted", given, "a collection of NodeId")
        instance("RaftConfig.core", self.core, CoreConfig, optional=False)
        self.in_ticks()

    def limit(self, timeout: Timeout) -> float:
        """Return the seconds that a caller gives, or ``proposal_timeout``."""
        return self.proposal_timeout if timeout is None else timeout_of(timeout)

    def in_ticks(self) -> CoreConfig:
        """Return the settings of the core; checks them."""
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
        raise invalid_argument(name, given, "a pair: the least and the greatest time")
    low, high = given
    return duration(f"{name}[0]", low), duration(f"{name}[1]", high)
