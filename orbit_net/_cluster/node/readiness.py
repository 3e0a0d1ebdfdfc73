"""A node's lifecycle stage, and its readiness and liveness as reported by the health services."""

from __future__ import annotations

import logging
from enum import Enum
from functools import partial
from math import inf
from time import monotonic
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._base.aio.tasks import Signal
from orbit_net._cluster.node.catch_up import CatchUp
from orbit_net._cluster.node.raft_probe import RaftProbe
from orbit_net._cluster.raft.consensus import position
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
"""The health service name that is SERVING unless the node needs a restart."""
READINESS: Final = "readiness"
"""The health service name that is SERVING while the node can handle requests and another node may be stopped."""

_POLL: Final = 1.0
"""Seconds between polls for conditions that raise no event: a lost lease, a failed log."""

_ELECTIONS: Final = 10
"""Election timeouts without a leader before the node is not ready. A busy machine may need several."""

_LEARNER: Final = "the node is a Raft learner, so its vote does not count: promote it to a voter"


class Stage(Enum):
    """The lifecycle stage of a node."""

    STARTING = "it starts"
    SERVING = "it serves"
    LEAVING = "it leaves"
    GONE = "it has left"


class LeaderWatch(RaftEventHandler):
    """Sets a signal whenever the Raft leader changes."""

    def __init__(self, leader_changed: Signal) -> None:
        self._leader_changed = leader_changed

    async def on_leader_elected(self, leader: NodeId, term: int) -> None:
        """Set the signal."""
        self._leader_changed.set()

    async def on_leader_lost(self, leader: NodeId, term: int) -> None:
        """Set the signal."""
        self._leader_changed.set()


class Readiness:
    """Updates the health ``registry`` for liveness, readiness, the whole server, and each of ``services``.

    A node without a Raft leader or a directory entry is alive but not ready, and recovers by itself. A node whose log
    has failed is not alive. A normal election does not affect readiness: it affects all nodes together, so
    health-checking clients would have no backend left. For the same reason, neither does a brief outage of the state
    store.

    With Raft, a ready node can take the place of another in the quorum: it has caught up, and its vote counts. A
    learner that has caught up serves like any node, so only the name ``readiness`` reports it as NOT_SERVING.
    """

    def __init__(
        self, parts: NodeParts, registry: HealthRegistry, services: Iterable[str], leader_changed: Signal
    ) -> None:
        self.stage = Stage.STARTING
        self.removed: str | None = None
        """The reason to report while the node is not a member of its Raft cluster."""
        self.refusal: OrbitError | None = None
        """Why the node will never be ready, if it has refused to run its classes."""
        self._parts = parts
        self._registry = registry
        self._names = (OVERALL, "orbit", *services)
        self._leader_changed = leader_changed
        self._changed = Signal()
        self._last: list[str] | None = None
        self._leader_timeout = _ELECTIONS * parts.config.raft.election_timeout[1]
        self._led_at = -inf
        self.catch_up: CatchUp | None = None
        if parts.raft is not None:
            self._probe = RaftProbe(parts, parts.raft)
            self.catch_up = CatchUp(partial(position, parts.raft), self._probe.leader_log)
        self.update()

    def enter(self, stage: Stage) -> None:
        """Change the stage."""
        self.stage = stage
        self.update()

    def update(self) -> None:
        """Update the health registry and wake all waiters."""
        reasons = self.reasons()
        if bool(reasons) != bool(self._last) and self._last is not None:
            self._log_change(reasons)
        self._last = reasons
        self._registry.set(READINESS, ServingStatus.NOT_SERVING if reasons else ServingStatus.SERVING)
        serving = ServingStatus.SERVING if reasons in ([], [_LEARNER]) else ServingStatus.NOT_SERVING
        for name in self._names:
            self._registry.set(name, serving)
        alive = self.failure() is None
        self._registry.set(LIVENESS, ServingStatus.SERVING if alive else ServingStatus.NOT_SERVING)
        self._changed.set()

    def _log_change(self, reasons: list[str]) -> None:
        node = self._parts.node_id
        extra = {"node": str(node)}
        if not reasons:
            _log.info("%s is ready", node, extra=extra)
        elif self.stage is Stage.SERVING:
            _log.warning("%s is not ready: %s", node, "; ".join(reasons), extra=extra)

    def reasons(self) -> list[str]:
        """Return the reasons why the node is not ready."""
        guard, found = self._parts.store.guard, self._own_reasons()
        if guard is not None and (reason := guard.health.not_ready) is not None:
            found.append(reason)
        raft = self._parts.raft
        if raft is not None and self.stage is Stage.SERVING and position(raft).is_learner:
            found.append(_LEARNER)
        return found

    def _own_reasons(self) -> list[str]:
        if self.stage in (Stage.LEAVING, Stage.GONE):
            return ["the node is shutting down"]
        raft, failure = self._parts.raft, self.failure()
        found = [str(failure)] if failure is not None else []
        if self.removed is not None:
            found.append(self.removed)
        elif raft is not None and (reason := self._raft_reason(raft)) is not None:
            found.append(reason)
        if trouble := self._parts.directory.trouble:
            found.append(trouble)
        return found or (["the node is starting"] if self.stage is Stage.STARTING else [])

    def _raft_reason(self, raft: RaftConsensus) -> str | None:
        assert self.catch_up is not None
        if self._is_leaderless(raft):
            self.catch_up.reset()  # the others may be committing without this node
            return "Raft has no known leader"
        return self.catch_up.reason()

    def _is_leaderless(self, raft: RaftConsensus) -> bool:
        now = monotonic()
        if raft.get_leader() is not None:
            self._led_at = now
        return now - self._led_at > self._leader_timeout

    def failure(self) -> OrbitError | None:
        """Return the failure that only a restart can fix, if there is one."""
        transactions = self._parts.transactions
        return transactions.participants.failure or transactions.coordinator.failure or self._parts.homes.failure

    async def run(self) -> None:
        """Update the status periodically and whenever the leader changes."""
        async with anyio.create_task_group() as tasks:
            if self.catch_up is not None:
                tasks.start_soon(self._follow_leader, self.catch_up)
            while True:
                self.update()
                with anyio.move_on_after(_POLL):
                    await self._leader_changed.wait()

    async def _follow_leader(self, catch_up: CatchUp) -> None:
        async with self._probe.channels:
            await catch_up.run(self.update)

    async def wait_ready(self) -> None:
        """Wait until the node is ready, whatever the health of its state store, and even as a learner."""
        while self._own_reasons():
            if self.refusal is not None:
                raise self.refusal
            await self._changed.wait()

    async def wait_stage(self, *stages: Stage) -> None:
        """Wait until the node is in one of ``stages``."""
        while self.stage not in stages:
            await self._changed.wait()
