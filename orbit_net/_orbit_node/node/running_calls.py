"""Keeps a draining node's actors while the application's calls are open, because their handlers may need them.

A node waits up to ``drain.handlers`` for those calls. That delays ``on_deactivate``, ``on_drain`` and the peers that
stop with it, while new calls keep arriving. So the default is 0. It does not wait for a call that has registered
``on_drain``, since that call may be waiting for the node.

A *plain* node needs its server for nothing else: it has no peers, etcd, Raft, transactions or ``on_deactivate``. Its
server starts to drain during the wait, so that no new call arrives, and it allows a few seconds by default. The actor
methods that are running or queued finish before that, because they may call the node's own services.

A draining node goes through two periods:

- While it waits for your calls: it keeps its actors, takes new ones, and accepts new calls. ``on_deactivate`` and
  ``on_drain`` run only afterwards. It waits the whole time under steady short calls, or for a stream that never ends or
  only polls ``draining``.
- After that wait: it moves its actors. If no peer can take an actor, an invocation fails with ``AddressableNotFound``
  instead of waiting for a host. If the directory has stopped too, as Raft does with its nodes, that takes 2 s.

A plain node waits up to 5 s even if ``drain.handlers`` is less, and takes the extra time from the later stages.
"""

# ruff: noqa: SLF001 - the server and the actors have no public interface for this

from __future__ import annotations

import logging
from math import inf
from typing import TYPE_CHECKING, Any, Final

import anyio

from orbit_net._orbit_node.node.hosted_types import hosted_types
from orbit_net._rpc.overload.shedding import is_essential

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._orbit_node.hosting.activation import Activation
    from orbit_net._orbit_node.node.parts import NodeParts
    from orbit_net.server import Server, ServerStream

_log: Final = logging.getLogger("orbit_net.node")

_POLL: Final = 0.05
"""Seconds between two checks of the calls. A notification would add work to every call."""
_PLAIN_WAIT: Final = 5.0
"""Seconds that a plain node waits by default. A call may not end until the actors leave, and Docker allows 10 s."""


class RunningCalls:
    """The calls of the application's own services on a node's server."""

    def __init__(self, parts: NodeParts, server: Server) -> None:
        self.draining_since = inf
        """The time at which :meth:`wait` started the server's drain, or infinity."""
        self._parts = parts
        self._server = server
        self._has_warned = False

    async def wait(self, available: float) -> None:
        """Wait for the calls. The default wait of a plain node takes no more than ``available`` seconds."""
        configured = self._parts.config.drain.handlers
        until = anyio.current_time() + configured
        has_actors = bool(self._parts.actors.actors.addressable_types)
        is_plain = has_actors and not self._is_server_needed()
        default = min(_PLAIN_WAIT, available) if is_plain else 0.0
        async with anyio.create_task_group() as tasks:
            tasks.cancel_scope.deadline = max(until, anyio.current_time() + default)
            if is_plain:
                tasks.start_soon(self._drain_server, tasks.cancel_scope, until)
            await _wait_while(self.calls if is_plain else self._independent_calls)
            tasks.cancel_scope.cancel()
        self.warn_if_stranded()

    def warn_if_stranded(self) -> None:
        """Warn once if handlers are still running, and no peer can take the actors."""
        running = sum(map(_should_end, self.calls()))
        if running and not self._has_warned and not self._can_peers_take_all():
            self._has_warned = True
            _log.warning(
                "%s is shutting down: its actors leave before %d of its handlers have finished; "
                "raise drain.handlers if those handlers use actors",
                self._parts.node_id,
                running,
                extra={"node": str(self._parts.node_id)},
            )

    async def _drain_server(self, wait: anyio.CancelScope, until: float) -> None:
        busy = self._busy_actors()
        await _outlast(lambda: [turn for one in busy for turn in one.mailbox.turns])
        await _outlast(lambda: [turn for one in busy for turn in one.running_turns()])
        # Actor clients may have started further methods meanwhile.
        await _wait_while(lambda: self._parts.actors._service._sessions and self._busy_actors())
        if self._has_hooks():  # those methods have added one, so the node is not plain
            wait.deadline = until
            await _wait_while(self._independent_calls)
            wait.cancel()
        else:
            self.draining_since = anyio.current_time()
            await self._server.drain(inf)  # it keeps draining when this is cancelled

    def _busy_actors(self) -> list[Activation]:
        return [one for one in self._parts.actor_parts.local.activations.values() if one.size or not one.is_quiet]

    def calls(self) -> list[ServerStream[Any, Any]]:
        """Return the open calls, except those that wait for this shutdown."""
        pool = self._server._handler_pool
        if pool is None:
            return []
        return [call for call in pool.calls if not is_essential(call.method) and call not in self._server._closers]

    def _independent_calls(self) -> list[ServerStream[Any, Any]]:
        """Return the calls that can end before the server drains."""
        return [call for call in self.calls() if not call._call_state.watches_drain]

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

    def _can_peers_take_all(self) -> bool:
        parts = self._parts
        hosted = hosted_types(parts.directory.nodes, None)
        # A placement function may tie single actors to this node.
        peers = [] if parts.placement is not None else hosted.keys() - {parts.node_id}
        return {name for peer in peers for name in hosted[peer]}.issuperset(parts.actors.actors.addressable_types)


def _should_end(call: ServerStream[Any, Any]) -> bool:
    """Return whether a call that outlasts the wait is worth a warning. A watch is expected to."""
    state = call._call_state
    is_unary = not (state.client_streaming or state.server_streaming)
    return (is_unary or state.deadline is not None) and not state.watches_drain


async def _outlast(current: Callable[[], list[object]]) -> None:
    """Wait until ``current`` returns none of the objects that it returns now."""
    first = {id(item): item for item in current()}  # the references keep the IDs unique
    await _wait_while(lambda: any(id(item) in first for item in current()))


async def _wait_while(condition: Callable[[], object]) -> None:
    while condition():  # noqa: ASYNC110 - see _POLL
        await anyio.sleep(_POLL)
