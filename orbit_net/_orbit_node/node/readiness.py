"""A node's lifecycle stage, and its readiness and liveness as reported by the health services.

You can query readiness under the health service names ``readiness`` and ``orbit``, under the empty name that stands for
the whole server, and under the name of each of your services.

``orbit-net serve`` supports systemd's ``Type=notify`` and ``WatchdogSec``.

A node that was removed from the Raft cluster keeps running. It deactivates its actors, and stays unready until it is
stopped or added again.

Catching up
-----------

In a rolling restart, you stop the next node once the restarted node is ready. Raft's quorum may then depend on the
restarted node. So a node reports ready only when it has the leader's log, and when its vote counts towards the quorum.

- A node that has just started, or had no leader for 10 election timeouts, is ready once it has stored and applied the
  leader's log, including any snapshot, and is at most 2 s behind.
- A node that has started with an empty data folder must catch up in the same way, and the leader must also count its
  vote.
- A running node stays ready until it is more than 10 s behind, which it notices within another 10 s. It must then catch
  up again.
- For a learner, the health name ``readiness`` is never SERVING. The other health names, ``wait_ready()`` and systemd's
  ``READY=1`` report ready once the learner has caught up.

To know whether it has caught up, a follower needs the leader's last log index. To get that index, it calls
``OperatorService.GetReport`` on the leader. ``authorize`` does not see that call. Your interceptors must allow it, or
the follower logs a warning and may report ready too early.
"""

from __future__ import annotations

import logging
from enum import Enum
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._base.aio.tasks import Signal
from orbit_net.health import OVERALL, HealthRegistry, ServingStatus

if TYPE_CHECKING:
    from collections.abc import Iterable

    from orbit_net._orbit_node.node.parts import NodeParts
    from orbit_net.errors import OrbitError


_log: Final = logging.getLogger("orbit_net.node")

LIVENESS: Final = "liveness"
"""The health service name that is SERVING unless the node needs a restart."""
READINESS: Final = "readiness"
"""The health service name that is SERVING while the node can handle requests and another node may be stopped."""

_POLL: Final = 1.0
"""Seconds between polls for conditions that raise no event: a lost lease, a failed log."""


class Stage(Enum):
    """The lifecycle stage of a node."""

    STARTING = "it starts"
    SERVING = "it serves"
    LEAVING = "it leaves"
    GONE = "it has left"


class Readiness:
    """Updates the health ``registry`` for liveness, readiness, the whole server, and each of ``services``.

    A node without a directory entry is alive but not ready, and recovers by itself. A node whose log has failed is not
    alive. A brief outage of the state store does not affect readiness: it affects all nodes together, so
    health-checking clients would have no backend left.

    A ready node can take the place of another. If it only serves, just the name ``readiness`` is NOT_SERVING.
    """

    def __init__(self, parts: NodeParts, registry: HealthRegistry, services: Iterable[str]) -> None:
        self.stage = Stage.STARTING
        self.refusal: OrbitError | None = None
        """Why the node will never be ready, if it has refused to run its classes."""
        self.recheck = Signal()
        """Set it to update the status before the next poll."""
        self._parts = parts
        self._registry = registry
        self._names = (OVERALL, "orbit", *services)
        self._changed = Signal()
        self._last: list[str] | None = None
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
        serving = ServingStatus.SERVING if reasons == self._not_redundant() else ServingStatus.NOT_SERVING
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
        return found + self._not_redundant()

    @property
    def serves(self) -> bool:
        """Whether the node can serve calls. A learner can, although it is not ready."""
        return self.reasons() == self._not_redundant()

    def _not_redundant(self) -> list[str]:
        features = self._parts.features if self.stage is Stage.SERVING else ()
        return [reason for feature in features if (reason := feature.not_redundant())]

    def _own_reasons(self) -> list[str]:
        if self.stage in (Stage.LEAVING, Stage.GONE):
            return ["the node is shutting down"]
        failure = self.failure()
        found = [str(failure)] if failure is not None else []
        found += [reason for feature in self._parts.features if (reason := feature.not_ready())]
        if trouble := self._parts.directory.trouble:
            found.append(trouble)
        return found or (["the node is starting"] if self.stage is Stage.STARTING else [])

    def failure(self) -> OrbitError | None:
        """Return the failure that only a restart can fix, if there is one."""
        return next((error for feature in self._parts.features if (error := feature.failure()) is not None), None)

    async def run(self) -> None:
        """Update the status periodically, and on :attr:`recheck`."""
        while True:
            self.update()
            with anyio.move_on_after(_POLL):
                await self.recheck.wait()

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
