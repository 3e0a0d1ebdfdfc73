"""Whether a node is ready, whether it is alive, and who is told."""

from __future__ import annotations

import logging
from enum import Enum
from math import inf
from time import monotonic
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._base.aio.tasks import Signal
from orbit_net.health import OVERALL, HealthRegistry, ServingStatus
from orbit_net.raft import RaftEventHandler

if TYPE_CHECKING:
    from collections.abc import Iterable

    from orbit_net._cluster.node.parts import NodeParts
    from orbit_net.errors import OrbitError
    from orbit_net.model import NodeId
    from orbit_net.raft import RaftConsensus


_log: Final = logging.getLogger("orbit_net.node")

LIVENESS: Final = "liveness"
"""The service of the health checks that is SERVING unless only a new start can help."""
READINESS: Final = "readiness"
"""The one that is SERVING while the node can do what it is there for."""

_LOOK: Final = 1.0
"""Seconds between two looks at what tells nobody: a lease that is lost, a log that has failed."""

_ELECTIONS: Final = 10
"""Elections for which a leader may be missed: most need one, and a busy machine some more."""


class Stage(Enum):
    """Where a node is in its life."""

    STARTING = "it starts"
    SERVING = "it serves"
    LEAVING = "it leaves"
    GONE = "it has left"


class LeaderWatch(RaftEventHandler):
    """Sets ``news`` when Raft has another leader, or none."""

    def __init__(self, news: Signal) -> None:
        self._news = news

    async def on_leader_elected(self, leader: NodeId, term: int) -> None:
        """Tell of it."""
        self._news.set()

    async def on_leader_lost(self, leader: NodeId, term: int) -> None:
        """Tell of it."""
        self._news.set()


class Readiness:
    """Keeps the health ``registry`` true, for the names above, the whole server, and each of ``services``.

    A node without a leader of Raft, or without its place in the directory, is alive and not ready: others do its work,
    and it comes back by itself. One whose log has failed does not. An election is no reason yet: all nodes have it at
    the same time, and clients that go by the health would have nobody left.
    """

    def __init__(self, parts: NodeParts, registry: HealthRegistry, services: Iterable[str], news: Signal) -> None:
        self.stage = Stage.STARTING
        self.removed: str | None = None
        """The reason to report while the node is not a member of its Raft cluster."""
        self._parts = parts
        self._registry = registry
        self._names = (READINESS, OVERALL, "orbit", *services)
        self._news = news
        self._changed = Signal()
        self._last: list[str] | None = None
        self._patience = _ELECTIONS * parts.config.raft.election_timeout[1]
        self._led_at = -inf
        self.look()

    def enter(self, stage: Stage) -> None:
        """Be in another stage."""
        self.stage = stage
        self.look()

    def look(self) -> None:
        """Tell the registry how it is, and wake those who wait."""
        reasons = self.reasons()
        if bool(reasons) != bool(self._last) and self._last is not None:
            self._tell(reasons)
        self._last = reasons
        ready = ServingStatus.NOT_SERVING if reasons else ServingStatus.SERVING
        for name in self._names:
            self._registry.set(name, ready)
        alive = self.failure() is None
        self._registry.set(LIVENESS, ServingStatus.SERVING if alive else ServingStatus.NOT_SERVING)
        self._changed.set()

    def _tell(self, reasons: list[str]) -> None:
        node = self._parts.node_id
        extra = {"node": str(node)}
        if not reasons:
            _log.info("%s is ready", node, extra=extra)
        elif self.stage is Stage.SERVING:
            _log.warning("%s is not ready: %s", node, "; ".join(reasons), extra=extra)

    def reasons(self) -> list[str]:
        """Return why the node is not ready, a reason each."""
        if self.stage in (Stage.LEAVING, Stage.GONE):
            return [self.stage.value]
        raft, failure = self._parts.raft, self.failure()
        found = [str(failure)] if failure is not None else []
        if self.removed is not None:
            found.append(self.removed)
        elif raft is not None and self._is_leaderless(raft):
            found.append("no leader of Raft is known")
        if trouble := self._parts.directory.trouble:
            found.append(trouble)
        return found or ([self.stage.value] if self.stage is Stage.STARTING else [])

    def _is_leaderless(self, raft: RaftConsensus) -> bool:
        now = monotonic()
        if raft.get_leader() is not None:
            self._led_at = now
        return now - self._led_at > self._patience

    def failure(self) -> OrbitError | None:
        """Return what only a new start can help against."""
        transactions = self._parts.transactions
        return transactions.participants.failure or transactions.coordinator.failure or self._parts.homes.failure

    async def run(self) -> None:
        """Look whenever there are news, and now and then."""
        while True:
            self.look()
            with anyio.move_on_after(_LOOK):
                await self._news.wait()

    async def wait_ready(self) -> None:
        """Wait until there is no reason against it."""
        while self.reasons():
            await self._changed.wait()

    async def wait_stage(self, *stages: Stage) -> None:
        """Wait until the node is in one of some stages."""
        while self.stage not in stages:
            await self._changed.wait()
