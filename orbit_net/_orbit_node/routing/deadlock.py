"""Detects deadlocks between actors that wait for each other's invocations, on one node and across nodes.

A chain of nested invocations can deadlock if it invokes an actor that is already in the chain. That invocation is
rejected when it is sent, unless its method is re-entrant (:mod:`chain`). This module handles separate chains that block
each other, as when A's method invokes B while B's method invokes A.

In every such cycle, some actor is waiting for the response to its own invocation. Meanwhile, another actor's invocation
is queued in its mailbox. A node that hosts an actor in this situation collects the wait-for graph from its peers, and
looks for a cycle.

To break a cycle, a queued invocation is rejected. That invocation has not run, so it may be retried.
"""

from __future__ import annotations

import logging
from collections import deque
from itertools import islice
from typing import TYPE_CHECKING, Final, TypeAlias

import anyio

from orbit_net._base.aio.gather import gather
from orbit_net._base.aio.tasks import Signal
from orbit_net._transports.streams.failure import refusal
from orbit_net._transports.streams.reply_to import DEADLOCK
from orbit_net.errors import DecodeError, OrbitError
from orbit_net.model import AddressableReference, AddressableReferenceConverter, NodeStatus
from orbit_net.proto.orbit.shared import ActorWaitProto, ConnectionInfoRequestProto

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Mapping

    from orbit_net._orbit_node.hosting.activation import Activation
    from orbit_net._transports.common.directory.lookup import Lookup
    from orbit_net._transports.streams.chain import WaitChain
    from orbit_net._transports.streams.peer_info import PeerInfo
    from orbit_net.model import NodeId


_log: Final = logging.getLogger("orbit_net.messaging")

Edge: TypeAlias = tuple[AddressableReference, AddressableReference]
"""The waiting actor and the invoked actor."""

_INTERVAL: Final = 0.5
"""Seconds between two checks, and the age from which a wait is part of the graph."""
_PEER_TIMEOUT: Final = 1.0
_MAX_EDGES: Final = 1_024
"""Waits that one node contributes, the oldest first. A deadlock soon is among the oldest."""


class DeadlockDetector:
    """Tracks the invocations that this node's actors wait for, and breaks the cycles among them."""

    def __init__(
        self, node_id: NodeId, directory: Lookup, activations: Mapping[AddressableReference, Activation], info: PeerInfo
    ) -> None:
        self._node_id = node_id
        self._directory = directory
        self._activations = activations
        self._info = info
        self._waits: dict[object, tuple[WaitChain, AddressableReference, float]] = {}
        self._added = Signal()

    def add(self, caller: WaitChain, callee: AddressableReference, now: float) -> object:
        """Record that an actor waits for an invocation; return the key for :meth:`remove`."""
        key = object()
        self._waits[key] = caller, callee, now
        self._added.set()
        return key

    def remove(self, key: object) -> None:
        """Record that the invocation has ended."""
        del self._waits[key]

    def report(self) -> list[ActorWaitProto]:
        """Return this node's part of the graph, for a peer."""
        waits, proto = self._local_waits(), AddressableReferenceConverter.to_proto
        edges = [(edge, False, age) for edge, age in waits.items()]
        edges += [(edge, True, 0.0) for edge in islice(self._local_queued(waits), _MAX_EDGES)]
        return [
            ActorWaitProto(caller=proto(caller), callee=proto(callee), queued=queued, age=age)
            for (caller, callee), queued, age in edges
        ]

    def _local_waits(self) -> dict[Edge, float]:
        now = anyio.current_time()
        waits: dict[Edge, float] = {}
        for caller, callee, since in self._waits.values():
            if now - since < _INTERVAL or len(waits) == _MAX_EDGES:
                break
            if not caller.over:
                waits.setdefault((caller.reference, callee), now - since)
        return waits

    def _local_queued(self, waits: Iterable[Edge]) -> list[Edge]:
        """Return the invocations by actors that are queued behind a waiting actor of this node."""
        waiting = dict.fromkeys(caller for caller, _ in waits)
        activations = filter(None, map(self._activations.get, waiting))
        return [(caller, callee.reference) for callee in activations for caller in callee.queued_callers()]

    async def run(self) -> None:
        """Check periodically while any actor waits for another."""
        while True:
            while not self._waits:
                await self._added.wait()
            await anyio.sleep(_INTERVAL)
            if self._local_queued(self._local_waits()):
                await self._check()

    async def _check(self) -> None:
        started, ages = anyio.current_time(), self._local_waits()
        queued: set[Edge] = set()

        async def collect(peer: NodeId) -> None:
            response = await self._info.request(peer, ConnectionInfoRequestProto(waits=True), _PEER_TIMEOUT)
            elapsed = anyio.current_time() - started
            for wait in () if isinstance(response, OrbitError) else response.waits:
                if (edge := _edge_of(wait)) is None:
                    continue
                if wait.queued:
                    queued.add(edge)
                # Only waits that existed when the check started: edges of different moments can form a phantom cycle.
                elif wait.age >= elapsed:
                    ages[edge] = wait.age

        peers = [
            (info.id,)
            for info in self._directory.nodes()
            if info.id != self._node_id
            and info.status is not NodeStatus.STOPPED
            and info.capabilities.addressable_types
        ]
        if peers:
            await gather(collect, peers)
        current = self._local_waits()
        waits = [edge for edge in ages if edge in current or edge[0] not in self._activations]
        local = self._local_queued(current)
        for edge, cycle in _victims(waits, queued.union(local), local):
            text = " -> ".join(map(str, cycle))
            reason = f"deadlock: {text}; the invocation of {edge[1]} by {edge[0]} was rejected before it started"
            extra = {"actor": str(edge[1]), "node": str(self._node_id)}
            _log.warning("deadlock: %s; rejecting the invocation of %s", text, edge[1], extra=extra)
            self._activations[edge[1]].reject_queued(edge[0], refusal(reason, DEADLOCK))


def _edge_of(wait: ActorWaitProto) -> Edge | None:
    if wait.caller is None or wait.callee is None:
        return None
    try:
        return AddressableReferenceConverter.from_proto(wait.caller), AddressableReferenceConverter.from_proto(
            wait.callee
        )
    except DecodeError:
        return None


def _victims(
    waits: Collection[Edge], queued: Collection[Edge], local: Collection[Edge]
) -> list[tuple[Edge, list[AddressableReference]]]:
    """Return the ``local`` edges to reject, each with its cycle.

    The queued edges are added to the graph in an order that all nodes share. One that would close a cycle is a victim,
    so nodes that see the same graph reject one invocation per cycle between them.
    """
    graph: dict[AddressableReference, list[AddressableReference]] = {}
    victims = []
    for edge in sorted(waits, key=lambda edge: (edge in queued, repr(edge))):
        caller, callee = edge
        path = _path(graph, callee, caller) if edge in queued else None
        if path is None:
            graph.setdefault(caller, []).append(callee)
        elif edge in local:
            victims.append((edge, [caller, *path]))
    return victims


def _path(
    graph: dict[AddressableReference, list[AddressableReference]],
    start: AddressableReference,
    end: AddressableReference,
) -> list[AddressableReference] | None:
    """Return the shortest path from ``start`` to ``end``, both included, or None."""
    previous, frontier = {start: start}, deque([start])
    while frontier and end not in previous:
        actor = frontier.popleft()
        for successor in graph.get(actor, ()):
            if successor not in previous:
                previous[successor] = actor
                frontier.append(successor)
    if end not in previous:
        return None
    path = [end]
    while path[-1] != start:
        path.append(previous[path[-1]])
    return path[::-1]
