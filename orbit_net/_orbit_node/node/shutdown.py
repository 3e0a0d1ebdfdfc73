"""The graceful shutdown of a node: a sequence of steps, each with a timeout and a log line.

An actor may shut down its own node. If the actor directly awaits the node's ``drain()`` or ``aclose()``, the call
starts the shutdown, and returns without waiting for it to finish. A child task that the actor awaits waits for the
method instead: see :mod:`orbit_net._base.aio.closing`.

The stages, with their time limits:

- Report NOT_SERVING, and warn if Raft has no quorum without this node: 1 s, which counts towards ``drain.notice``.
- Keep serving, so that load balancers have time to react: ``drain.notice``.
- Cancel the background jobs, and wait for their cleanup: ``server.cleanup_timeout``.
- Wait for the open calls of your own services, except those that have registered ``on_drain``: ``drain.handlers``, by
  default 0.
- Transfer Raft leadership: ``drain.leadership``.
- Move actors, and forward their invocations: ``drain.actors``.
- Wait for methods that still run, then cancel them and move their actors: half of ``drain.calls``.
- Stay up for other draining peers, whose ``on_deactivate`` may need this node: the rest of the budget, except for the
  last stage's reserve.
- Stop accepting calls and finish the open ones: the rest of the budget, but at most ``drain.calls``.

The *budget* is the sum of ``drain.handlers``, ``drain.actors`` and ``drain.calls``. A tenth of ``drain.calls`` is
reserved for the last stage. The warning of the first stage names the voters that are down, draining or behind. The node
logs it, and ``Drain`` returns it in ``warnings``.
"""

from __future__ import annotations

import logging
from math import inf
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._orbit_node.node.peer_probe import peer_statuses
from orbit_net._orbit_node.node.readiness import Readiness, Stage
from orbit_net._orbit_node.node.running_calls import RunningCalls
from orbit_net.errors import OrbitError
from orbit_net.model import NodeStatus

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit_net._orbit_node.node.parts import NodeParts
    from orbit_net._rpc.server.background import Job
    from orbit_net.model import NodeId
    from orbit_net.server import Server


_log: Final = logging.getLogger("orbit_net.node")

_POLL: Final = 0.2
"""Seconds between two requests for the status of peers that are shutting down."""
_SIGNAL_SKEW: Final = 1.0
"""Seconds by which the signals of nodes that are stopped together may differ."""
_LAST_CALLS: Final = 0.1
"""The share of ``drain.calls`` that is always left for the server's own drain."""
_DELIVERY: Final = 0.5
"""Seconds for the response of the last handler to reach its client: two round trips between continents."""


class Shutdown:
    """Shuts a node down without losing calls or state, in the order that Orbit-RS documents.

    First the node reports NOT_SERVING, so that no new clients arrive, and warns if Raft has no quorum without it.
    Raft leadership and actors then move to other nodes, which needs the server and the directory. The node stays up for
    peers that are shutting down too, because their ``on_deactivate`` may need its Raft vote or its participants.
    Finally the open calls finish. A step that fails or times out is logged and skipped.

    Before the actors move, the node may wait for the application's calls (:mod:`.running_calls`).
    """

    def __init__(self, parts: NodeParts, server: Server, readiness: Readiness) -> None:
        self.jobs: list[Job] = []
        self._parts = parts
        self._server = server
        self._calls = RunningCalls(parts, server)
        self._readiness = readiness
        self._scope: anyio.CancelScope | None = None
        self._is_aborted = False

    async def run(self) -> None:
        """Run all steps. Returns when no call is open."""
        limits = self._parts.config.drain
        self._readiness.enter(Stage.LEAVING)
        _log.info("%s is shutting down: reporting NOT_SERVING", self._parts.node_id)
        try:
            with anyio.CancelScope() as self._scope:
                if self._is_aborted:  # a second signal may arrive before this task starts
                    return
                service = self._parts.actor_parts.service
                service.last_peers = self._members()
                noticed = anyio.current_time() + limits.notice
                for warning in await drain_warnings(self._parts):
                    node = self._parts.node_id
                    _log.warning("%s is shutting down: %s", node, warning, extra={"node": str(node)})
                if limits.notice:
                    await self._step("notice", inf, lambda: anyio.sleep_until(noticed))
                if self.jobs:
                    await self._step("jobs", self._server.settings.cleanup_timeout, self._end_jobs)
                service.is_leaving = True
                waited = await self._wait_for_handlers()
                self._parts.actors.status = NodeStatus.DRAINING
                for feature in self._parts.features:
                    for step in feature.drain_steps:
                        await self._step(*step)
                await self._end_actors_and_calls(*waited)
        finally:
            self._readiness.enter(Stage.GONE)

    def _members(self) -> set[NodeId]:
        members = self._parts.members
        registered = {info.id for info in self._parts.directory.nodes}
        return registered.union(filter(members.is_member, members.addresses()))

    async def _wait_for_handlers(self) -> tuple[float, float]:
        """Wait for the application's calls. Return the seconds in all, and those in which the server was draining."""
        limits, started = self._parts.config.drain, anyio.current_time()
        # This leaves the server its reserve, and slow methods at least half of drain.actors.
        available = min((1 - _LAST_CALLS) * limits.calls, (limits.actors + limits.calls) / 2)
        if self._calls.calls():
            await self._step("handlers", inf, lambda: self._calls.wait(available))
        now = anyio.current_time()
        return now - started, max(0.0, now - self._calls.draining_since)

    async def _end_actors_and_calls(self, waited: float, drained: float) -> None:
        """Run the last steps. Only the part of the wait that exceeded ``drain.handlers`` counts against them."""
        limits = self._parts.config.drain
        excess = max(0.0, waited - limits.handlers)
        for_methods = limits.actors + limits.calls / 2 - excess
        for_actors = min(limits.actors, for_methods)
        # A peer may use the time for handlers that this node did not need.
        end = anyio.current_time() + limits.handlers + limits.actors + limits.calls - waited
        reserve = _LAST_CALLS * limits.calls

        def left() -> float:
            return max(0.0, end - reserve - anyio.current_time())

        if not await self._step("actors", for_actors, self._parts.actors.drain):
            await self._step("slow actors", left(), lambda: self._evict(for_methods - for_actors))
        await self._step("peers", left(), self._wait_for_peers)
        self._calls.warn_if_stranded()  # the peers may have stopped since the wait
        grace = min(limits.calls, left() + reserve, limits.calls - min(excess, drained) + _DELIVERY)
        await self._step("calls", inf, lambda: self._server.drain(grace))

    def abort(self) -> None:
        """Abandon the remaining steps and cancel the open calls. Does not wait."""
        self._is_aborted = True
        if self._scope is not None:
            self._scope.cancel()
        self._server.close()

    async def _step(self, name: str, limit: float, action: Callable[[], Awaitable[object]]) -> bool:
        """Run one step; return whether it finished."""
        node, began = self._parts.node_id, anyio.current_time()
        extra = {"node": str(node), "step": name}
        reason = f"timed out after {limit:g} s"
        try:
            with anyio.move_on_after(limit):
                await action()
                _log.info(
                    "%s is shutting down: step '%s' finished in %.2f s",
                    node,
                    name,
                    anyio.current_time() - began,
                    extra=extra,
                )
                return True
        except OrbitError as error:
            reason = f"failed: {error}"
        _log.warning(
            "%s is shutting down: step '%s' %s; continuing with the next step", node, name, reason, extra=extra
        )
        return False

    async def _end_jobs(self) -> None:
        for job in self.jobs:
            job.cancel(self._server.settings)
        for job in self.jobs:
            await job.ended.wait()

    async def _evict(self, grace: float) -> None:
        """Deactivate the remaining actors and complete the drain; meanwhile the node forwards for all the others."""
        await self._parts.actors.actors.evict(grace)
        await self._parts.actors.drain()

    async def _wait_for_peers(self) -> None:
        self._parts.actors.status = NodeStatus.STOPPED  # also after a failed drain: peers must not wait for this node
        started, features = anyio.current_time(), self._parts.features
        while True:
            statuses = await peer_statuses(self._parts)
            # The signals of the peers that need this node may be on their way.
            early = anyio.current_time() < started + _SIGNAL_SKEW and any(one.is_needed(statuses) for one in features)
            if not early and NodeStatus.DRAINING not in statuses.values():
                return
            await anyio.sleep(_POLL)


async def drain_warnings(parts: NodeParts) -> list[str]:
    """Return what the cluster loses if the node stops now, such as Raft's quorum."""
    return [warning for feature in parts.features if (warning := await feature.drain_warning())]
