"""Keeps an actor from running on two nodes of a statically configured cluster, which has no shared record of owners.

Actors are placed by rendezvous hashing. The *primary* of an actor is the node that the hash selects when all listed
nodes are active. Any other node that hosts it, because the primary has left or is full, is a *stand-in*.

Nodes may disagree about who is active, so the hash alone cannot keep an actor from running twice. The following rules
prevent a second activation:

1. Before a node activates an actor, it queries the peers that might host it. If one does, the node forwards the
   invocation there. If two nodes query each other about the same actor, the one that the hash ranks higher activates
   it.
2. A stand-in always queries every peer. A primary needs to query only the peers that are stand-ins, because no other
   peer can be hosting its actors.
3. When a primary returns, each stand-in deactivates the actors that it has hosted for that primary. By rule 1, the
   primary activates each actor only after that deactivation.

To learn which peers are stand-ins, a primary first queries all of them. Each peer reports whether it is a stand-in for
any actor, and the primary stops querying those that are not. So a stable cluster soon sends no queries.

A peer cannot become a stand-in unnoticed, because it must query the primary first (rule 2). From then on, the primary
queries that peer again. The primary queries all peers again when the list of nodes or a node's status changes.

A peer that refuses connections is not running, so it hosts nothing. A peer that does not respond may have crashed, or
may only be partitioned. A node cannot distinguish the two, and presumes the peer dead after ``_TRIES`` queries have
timed out. It then activates the actor, although a partitioned peer may still be running that actor.

Each query waits ``connect_timeout``. A peer that runs Orbit-RS does not report its actors, so it is assumed to host
none. This directory has no fencing tokens.
"""

from __future__ import annotations

import logging
from dataclasses import dataclass, field
from itertools import islice
from typing import TYPE_CHECKING, Final

import anyio
import anyio.lowlevel

from orbit_net._transports.common.directory.placement import choose
from orbit_net._transports.streams.chain import free
from orbit_net.errors import ConnectError, OrbitError
from orbit_net.model import AddressableReferenceConverter, NodeStatus
from orbit_net.proto.orbit.shared import ConnectionInfoRequestProto, ConnectionInfoResponseProto

if TYPE_CHECKING:
    from orbit_net._base.aio.tasks import Tasks
    from orbit_net._orbit_node.hosting.actor_server import ActorServer
    from orbit_net._transports.common.directory.lookup import Lookup
    from orbit_net._transports.streams.peer_info import PeerInfo
    from orbit_net.model import AddressableReference, NodeId


_log: Final = logging.getLogger("orbit_net.messaging")

_TRIES: Final = 3
_BATCH: Final = 256
"""Actors per query, and per event loop iteration when actors are handed back."""


@dataclass(eq=False, slots=True)
class _Acquisition:
    """An activation that waits for the responses of ``peers``; ``holder`` is the peer that has the actor instead."""

    reference: AddressableReference
    peers: set[NodeId]
    holder: NodeId | None = None
    done: anyio.Event = field(default_factory=anyio.Event)

    def yield_to(self, holder: NodeId) -> None:
        self.holder = holder
        self.done.set()


class Handover:
    """Applies the rules of this module for one node; ``timeout`` bounds one query, in seconds."""

    def __init__(
        self, node_id: NodeId, directory: Lookup, actors: ActorServer, info: PeerInfo, tasks: Tasks, timeout: float
    ) -> None:
        self._node_id = node_id
        self._directory = directory
        self._actors = actors
        self._info = info
        self._tasks = tasks
        self._timeout = timeout
        self._acquiring: dict[AddressableReference, _Acquisition] = {}
        self._queues: dict[NodeId, dict[_Acquisition, None]] = {}
        self._standing_in: set[AddressableReference] = set()
        self._cleared: set[NodeId] = set()
        """Peers that host none of the actors whose primary is this node."""
        self._stopped: set[NodeId] = set()
        """Peers that host nothing. A restarted peer queries this node before it activates anything."""
        self._epoch = 0
        """Incremented by every event that outdates a response in flight."""
        self._scans = 0

    # --- activating ------------------------------------------------------------------------------

    def is_clear(self, reference: AddressableReference) -> bool:
        """Whether this node may activate an actor without :meth:`acquire`."""
        candidates = self._directory.candidates(reference)
        return not candidates or (
            choose(reference, candidates) == self._node_id and not self._peers_to_query(reference)
        )

    def _is_primary(self, reference: AddressableReference) -> bool:
        return choose(reference, self._directory.candidates(reference)) in (self._node_id, None)

    def _peers_to_query(self, reference: AddressableReference) -> set[NodeId]:
        peers = set(self._directory.candidates(reference)) - self._stopped - {self._node_id}
        return peers - self._cleared if peers & self._cleared and self._is_primary(reference) else peers

    async def acquire(self, reference: AddressableReference) -> NodeId:
        """Return the peer that hosts an actor, or this node if none does.

        The result holds until the next checkpoint: activate the actor before it, and call :meth:`activated`.
        """
        acquisition = _Acquisition(reference, self._peers_to_query(reference))
        if not acquisition.peers:
            return self._node_id
        self._acquiring[reference] = acquisition
        try:
            for peer in sorted(acquisition.peers):
                idle = peer not in self._queues
                self._queues.setdefault(peer, {})[acquisition] = None
                if idle:
                    with free():
                        self._tasks.start_soon(self._query_all, peer)
            await acquisition.done.wait()
        finally:
            del self._acquiring[reference]
            for peer in acquisition.peers:
                self._queues.get(peer, {}).pop(acquisition, None)
        return acquisition.holder or self._node_id

    def activated(self, reference: AddressableReference) -> None:
        """Record an activation that followed :meth:`acquire`."""
        if not self._is_primary(reference):
            self._standing_in.add(reference)

    def deactivated(self, reference: AddressableReference) -> None:
        """Record that ``on_deactivate`` of an actor has finished."""
        self._standing_in.discard(reference)

    async def _query_all(self, peer: NodeId) -> None:
        queue = self._queues[peer]
        try:
            while queue:
                batch, epoch = list(islice(queue, _BATCH)), self._epoch
                response = await self._query(peer, [acquisition.reference for acquisition in batch])
                if not response.stands_in and epoch == self._epoch:
                    self._cleared.add(peer)
                hosted = set(response.hosted)
                for index, acquisition in enumerate(batch):
                    queue.pop(acquisition, None)
                    acquisition.peers.discard(peer)
                    if index in hosted:
                        acquisition.yield_to(peer)
                    elif not acquisition.peers:
                        acquisition.done.set()
        finally:
            del self._queues[peer]

    async def _query(self, peer: NodeId, references: list[AddressableReference]) -> ConnectionInfoResponseProto:
        request = ConnectionInfoRequestProto(activating=list(map(AddressableReferenceConverter.to_proto, references)))
        for _ in range(_TRIES):
            if peer in self._stopped:
                break
            response = await self._info.request(peer, request, self._timeout)
            if not isinstance(response, OrbitError):
                return response
            if isinstance(response, ConnectError) or not response.retryable:
                break
        else:
            self._stopped.add(peer)
            text = "%s did not respond to %d queries: %s presumes it dead and activates actors that it may still host"
            _log.warning(text, peer, _TRIES, self._node_id, extra={"node": str(self._node_id), "peer": str(peer)})
        return ConnectionInfoResponseProto()

    # --- queries of peers ------------------------------------------------------------------------

    def respond(
        self, peer: NodeId, references: list[AddressableReference], *, is_member: bool
    ) -> tuple[list[int], bool]:
        """Return the indexes of the actors that ``peer`` must not activate, and whether this node is a stand-in."""
        if not (is_member and self._directory.knows(peer)):
            # The peer was added to its own list but not yet to this one, so this node could never query it.
            owns = self._directory.cached_owner
            kept = [self._actors.hosts(reference) or owns(reference) == self._node_id for reference in references]
            return [index for index, keeps in enumerate(kept) if keeps], True
        self._stopped.discard(peer)
        hosted = [index for index, reference in enumerate(references) if self._keeps(reference, peer)]
        return hosted, bool(self._standing_in or self._scans) or not all(map(self._is_primary, self._acquiring))

    def _keeps(self, reference: AddressableReference, peer: NodeId) -> bool:
        if self._actors.hosts(reference):
            return True
        acquisition = self._acquiring.get(reference)
        if acquisition is not None:
            if choose(reference, (self._node_id, peer)) == self._node_id:
                return True
            acquisition.yield_to(peer)
        if self._is_primary(reference):
            self._cleared.discard(peer)
            self._epoch += 1
        return False

    # --- nodes that leave and return -------------------------------------------------------------

    def node_changed(self, peer: NodeId, status: NodeStatus) -> None:
        """Handle a change of the list or of a peer's status. Does not wait."""
        if self._directory.leased:
            return
        self._cleared.clear()
        self._epoch += 1
        if status is NodeStatus.STOPPED:
            self._stopped.add(peer)
        elif status is NodeStatus.ACTIVE:
            self._stopped.discard(peer)
            if len(self._actors):
                self._scans += 1
                with free():
                    self._tasks.start_soon(self._hand_back, peer)

    async def _hand_back(self, peer: NodeId) -> None:
        """Deactivate the actors that belong to a peer that has returned or was added."""
        try:
            for count, reference in enumerate(self._actors.active, 1):
                if self._actors.hosts(reference) and not self._is_primary(reference):
                    self._standing_in.add(reference)
                    if self._directory.cached_owner(reference) == peer:
                        self._actors.deactivate(reference)
                if count % _BATCH == 0:
                    await anyio.lowlevel.checkpoint()
        finally:
            self._scans -= 1
