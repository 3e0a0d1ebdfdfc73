"""The private interface of the Raft core: all that its node uses beyond the public attributes."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._cluster.raft.core.candidacy import Candidacy
    from orbit_net._cluster.raft.core.cluster_id import Bootstrap
    from orbit_net._cluster.raft.core.raft import ElectionTimer, LeadershipTransfer, RaftCore


@dataclass(frozen=True, slots=True, eq=False, repr=False)
class CoreInternals:
    """The parts and the private methods that a core shares. Only a driver's turn may call those that change it."""

    timer: ElectionTimer
    bootstrap: Bootstrap
    candidacy: Candidacy
    transfer: LeadershipTransfer
    last_leader: Callable[[], str | None]
    ticks_until_due: Callable[[], int]
    """After how many ticks the driver must wake. Without other input, earlier ticks only advance counters."""
    miss_ticks: Callable[[int], None]
    step_down: Callable[[], None]
    begin_round: Callable[[], None]


def internals_of(core: RaftCore) -> CoreInternals:
    """Return the private interface of ``core``."""
    return core._internals()  # noqa: SLF001 - every ordinary name on RaftCore is permanent
