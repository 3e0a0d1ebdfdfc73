"""Keeps a draining node's actors until the application's handlers have finished, if no peer can take those actors.

Normally the actors leave first, and a running handler reaches them on a peer. Without such a peer its next invocation
would fail, so the handlers go first. There are two cases:

- Nothing else needs the server: the node has no peers, etcd, Raft, transactions or ``on_deactivate``. The server then
  starts its own drain, so that no new call arrives. The actor methods that are running or queued finish before that,
  because they may call the node's own services.
- Otherwise the server has to stay open. The wait then leaves out the calls that end only with the server.

A stream without a deadline gets only a short wait in both cases, since it may not end until its actor has left. A long
poll may not either, and looks like any other call. So by default the first case has that short limit for all calls.

In the second case the wait delays other parts of the shutdown, which can break an application:

- ``on_deactivate`` may need a service that stops soon after this node, or the process may be killed first.
- ``on_drain`` and ``draining`` come after those hooks. A handler that relays such a call would wait for the drain.
- Peers keep placing actors on this node, and those that stop with it notify their own calls later.
- New calls keep arriving, and prolong the drain.

So that wait ends after ``drain.handlers``, by default immediately.
"""

# ruff: noqa: SLF001 - the server and the actors have no public interface for this

from __future__ import annotations

import logging
from math import inf
from typing import TYPE_CHECKING, Any, Final

import anyio

from orbit_net._cluster.node.hosted_types import hosted_types
from orbit_net._cluster.node.peer_probe import peer_progress
from orbit_net._rpc.overload.shedding import is_essential
from orbit_net.proto.orbit.node import NodePhase

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from orbit_net._cluster.actors.hosting.activation import Activation
    from orbit_net._cluster.node.parts import NodeParts
    from orbit_net.model import NodeId
    from orbit_net.server import Server, ServerStream

_log: Final = logging.getLogger("orbit_net.node")

_POLL: Final = 0.05
"""Seconds between two checks of the calls. A notification would add work to every call."""
_DELIVERY: Final = 0.5
"""Seconds for the response of the last handler to reach its client: two round trips between continents."""
_ENDLESS_WAIT: Final = 5.0
"""Seconds for calls that may not end until the actors have left. Docker kills a process after 10 s."""


class RunningCalls:
    """The calls of the application's own services on a node's server."""

    def __init__(self, parts: NodeParts, server: Server) -> None:
        self.methods_ended_at = inf
        """When the actor methods had finished that were running or queued at the start of the wait."""
        self.waited_for_peer = False
        """Whether a peer was still draining after this node's actors had left."""
        self._parts = parts
        self._server = server
        self._awaited: set[ServerStream[Any, Any]] = set()

    def may_use_actors(self) -> bool:
        """Return whether there are both calls and actor types."""
        return bool(self._parts.actors.actors.addressable_types and self._calls())

    async def wait(self, limit: float) -> None:
        """Wait for at most ``limit`` seconds, until the actors can leave without failing a call."""
        configured = self._parts.config.drain.handlers
        with anyio.move_on_after(limit):
            async with anyio.create_task_group() as tasks:
                if not self._is_server_needed():
                    self._awaited = set(self._calls())
                    tasks.start_soon(self._limit_delay, max(configured, _ENDLESS_WAIT), tasks.cancel_scope)
                    tasks.start_soon(self._drain_server, tasks.cancel_scope)
                    await _wait_while(self._calls, _ENDLESS_WAIT)
                    await _wait_while(lambda: any(map(_is_finite, self._calls())), inf)
                else:
                    tasks.start_soon(self._limit_delay, configured, tasks.cancel_scope)
                    if not await self._can_peers_take_all():
                        tasks.start_soon(self._wait_for_methods)
                        await self._wait_while_serving()
                tasks.cancel_scope.cancel()

    async def finish(self, grace: float, rest: float) -> None:
        """Drain the server within ``grace`` seconds. The calls that :meth:`wait` has waited for need only ``rest``."""

        async def end_early() -> None:
            await anyio.sleep(rest)
            await _wait_while(lambda: not self._awaited.issuperset(self._calls()), inf)
            await self._server.drain(_DELIVERY)

        async with anyio.create_task_group() as tasks:
            if self._awaited and rest < grace and not (self.waited_for_peer or self._is_drain_awaited()):
                tasks.start_soon(end_early)
            await self._server.drain(grace)
            tasks.cancel_scope.cancel()

    def _is_drain_awaited(self) -> bool:
        """Return whether a call or a stopping peer waits for this drain. A handler may in turn wait for either."""
        return any(map(_awaits_drain, self._calls())) or self._parts.actors._service.has_waiting_peer

    async def _limit_delay(self, delay: float, wait: anyio.CancelScope) -> None:
        await anyio.sleep(delay)
        running = [call for call in self._independent_calls() if call in self._awaited and _is_finite(call)]
        if running:
            _log.warning(
                "%s is shutting down: its actors leave before %d of its handlers have finished; "
                "raise drain.handlers if those handlers use actors",
                self._parts.node_id,
                len(running),
                extra={"node": str(self._parts.node_id)},
            )
        wait.cancel()

    async def _wait_while_serving(self) -> None:
        self._awaited = set(self._independent_calls())
        finite = set(filter(_is_finite, self._awaited))
        await _wait_while(self._independent_calls, _ENDLESS_WAIT)
        await _wait_while(lambda: finite.intersection(self._independent_calls()), inf)

    async def _drain_server(self, wait: anyio.CancelScope) -> None:
        await self._wait_for_methods()
        # Actor clients may have started further methods meanwhile.
        await _wait_while(lambda: self._parts.actors._service._sessions and self._busy_actors(), inf)
        if self._has_hooks():  # those methods have added one
            await self._limit_delay(self._parts.config.drain.handlers, wait)
        else:
            await self._server.drain(inf)  # it keeps draining when this is cancelled

    def _busy_actors(self) -> list[Activation]:
        return [one for one in self._parts.actor_parts.local.activations.values() if one.size or not one.is_quiet]

    async def _wait_for_methods(self) -> None:
        busy = self._busy_actors()
        await _outlast(lambda: [turn for one in busy for turn in one.mailbox.turns])
        await _outlast(lambda: [turn for one in busy for turn in one.running_turns()])
        self.methods_ended_at = anyio.current_time()

    def _calls(self) -> list[ServerStream[Any, Any]]:
        """Return the open calls, except those that wait for this shutdown."""
        pool = self._server._handler_pool
        if pool is None:
            return []
        return [call for call in pool.calls if not is_essential(call.method) and call not in self._server._closers]

    def _independent_calls(self) -> list[ServerStream[Any, Any]]:
        return [call for call in self._calls() if not _ends_with_server(call)]

    def _has_peers(self) -> bool:
        return any(info.id != self._parts.node_id for info in self._parts.directory.nodes)

    def _has_hooks(self) -> bool:
        if any(one.has_on_deactivate for one in self._parts.actors.actors._types.values()):
            return True
        # A factory may return an object that has a hook which the registered class lacks.
        return any(one.may_have_on_deactivate() for one in self._parts.actor_parts.local.activations.values())

    def _is_server_needed(self) -> bool:
        if self._parts.config.directory.kind == "etcd":  # a peer may join at any time
            return True
        if self._has_peers() or any(feature.needs_server for feature in self._parts.features):
            return True
        # A hook may call the node's own services. A handler that awaits the shutdown resumes when the server drains.
        return self._has_hooks() or bool(self._server._closers)

    async def _can_peers_take_all(self) -> bool:
        parts = self._parts
        if parts.placement is not None:  # it may tie single actors to this node
            return False
        if not self._host_all_types(info.id for info in parts.directory.nodes if info.id != parts.node_id):
            return False
        reports = await peer_progress(parts)
        return self._host_all_types(peer for peer, report in reports.items() if report.phase is not NodePhase.DRAINING)

    def _host_all_types(self, peers: Iterable[NodeId]) -> bool:
        hosted = hosted_types(self._parts.directory.nodes, None)
        taken = {name for peer in peers for name in hosted.get(peer, ())}
        return taken.issuperset(self._parts.actors.actors.addressable_types)


def _is_stream(call: ServerStream[Any, Any]) -> bool:
    state = call._call_state
    return state.client_streaming or state.server_streaming


def _ends_with_server(call: ServerStream[Any, Any]) -> bool:
    state = call._call_state
    # Even after a single read, a unary call may be a long poll. It and the node would wait for each other.
    return state.watches_drain or state.polls_drain


def _awaits_drain(call: ServerStream[Any, Any]) -> bool:
    return _ends_with_server(call) and not call._call_state.context.drain.started


def _is_finite(call: ServerStream[Any, Any]) -> bool:
    state = call._call_state
    return not _is_stream(call) or state.deadline is not None or state.watches_drain


async def _outlast(current: Callable[[], list[object]]) -> None:
    """Wait until ``current`` returns none of the objects that it returns now."""
    first = {id(item): item for item in current()}  # the references keep the IDs unique
    await _wait_while(lambda: any(id(item) in first for item in current()), inf)


async def _wait_while(condition: Callable[[], object], limit: float) -> None:
    with anyio.move_on_after(limit):
        while condition():  # noqa: ASYNC110 - see _POLL
            await anyio.sleep(_POLL)
