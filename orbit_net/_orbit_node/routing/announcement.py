"""Announces, verifies and polls the statuses (active, draining, stopped) of the nodes of a static cluster.

A node announces its status by calling ``GetConnectionInfo`` on each peer. The Orbit protocol has no field for a status
in that request, so the node sends the status as gRPC metadata, which other implementations of the protocol ignore.
"""

from __future__ import annotations

import logging
from itertools import count
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._base.aio.gather import gather
from orbit_net._base.aio.tasks import start_shared
from orbit_net._rpc.client.interceptors import contained
from orbit_net._transports.streams.chain import free
from orbit_net.errors import ConfigurationError, RpcError
from orbit_net.model import NodeId, NodeIdConverter, NodeStatus, NodeStatusConverter
from orbit_net.proto.orbit.shared import ConnectionInfoRequestProto
from orbit_net.proto.orbit.shared.services import ConnectionServiceStub
from orbit_net.status import Status

if TYPE_CHECKING:
    from random import Random

    from orbit_net._base.aio.tasks import Tasks
    from orbit_net._rpc.client.channel_factory import ChannelFactory
    from orbit_net._rpc.http2.metadata import Metadata
    from orbit_net._transports.common.directory.lookup import Lookup
    from orbit_net.client import BackoffPolicy
    from orbit_net.directory import Directory


_NODE: Final = "orbit-node"
_STATUS: Final = "orbit-node-status"

_PAUSE: Final = 0.1
"""Minimum average seconds between status queries to one node. Each opens a connection."""
_BURST: Final = 10
"""Queries allowed in a burst. A node that shuts down announces twice."""

_REFUSALS: Final = (Status.PERMISSION_DENIED, Status.UNAUTHENTICATED)
"""Statuses with which a running node rejects a status query."""

_log = logging.getLogger("orbit_net.messaging")


async def announce(
    node_id: NodeId,
    status: NodeStatus,
    directory: Directory,
    timeout: float,
    channels: ChannelFactory,
) -> None:
    """Announce a status to the directory's other nodes, skipping any that do not respond within ``timeout``."""

    async def notify(other: NodeId) -> None:
        try:
            async with channels.make(await directory.resolve_node(other)) as channel:
                await ConnectionServiceStub(channel).get_connection_info(
                    ConnectionInfoRequestProto(),
                    timeout=timeout,
                    metadata={_NODE: str(node_id), _STATUS: status.name},
                )
        except BaseException as error:  # noqa: BLE001 - a directory or an interceptor may raise anything
            error = contained(error, other, _log)
            _log.warning("failed to notify %s that %s is %s: %s", other, node_id, status.name, error)

    others = directory.others()
    if others:
        await gather(notify, [(other,) for other in others])


def announcement(metadata: Metadata) -> tuple[NodeId, NodeStatus] | None:
    """Return the node and status that a call announces, or None. Unknown statuses are ignored."""
    name, status = metadata.get(_NODE), metadata.get(_STATUS)
    if not (isinstance(name, str) and isinstance(status, str) and status in NodeStatus.__members__):
        return None
    try:
        return NodeId.parse(name), NodeStatus[status]
    except ConfigurationError as error:
        _log.debug("ignoring a status announcement with an invalid node ID: %s", error)
        return None


class Inquiry:
    """Verifies an unauthenticated announcement by querying the named node for its status.

    The query goes to the node's address in the directory, so a forged announcement cannot remove a node.
    """

    def __init__(self, directory: Lookup, channels: ChannelFactory, tasks: Tasks, timeout: float) -> None:
        self._directory = directory
        self._channels = channels
        self._tasks = tasks
        self._timeout = timeout
        self._next: dict[NodeId, anyio.Event] = {}
        self._asking: set[NodeId] = set()
        self._due: dict[NodeId, float] = {}

    async def look(self, node_id: NodeId) -> None:
        """Query a node's status and update the directory. Concurrent callers share the next query."""
        answered = self._next.setdefault(node_id, anyio.Event())
        if node_id not in self._asking:
            self._asking.add(node_id)
            with free():  # other callers may wait for the same query
                self._tasks.start_soon(self._ask, node_id)
        await answered.wait()

    async def _ask(self, node_id: NodeId) -> None:
        answered = None
        try:
            while node_id in self._next:
                await self._pause(node_id)
                answered = self._next.pop(node_id)
                status = await self._status_of(node_id)
                if status is not None:
                    self._directory.node_status(node_id, status)
                answered.set()
        finally:
            self._asking.discard(node_id)
            for event in (answered, self._next.pop(node_id, None)):
                if event is not None:
                    event.set()

    async def _pause(self, node_id: NodeId) -> None:
        """Rate limit the queries to one node (the generic cell rate algorithm, ITU-T I.371)."""
        now = anyio.current_time()
        due = max(now, self._due.get(node_id, now))
        self._due[node_id] = due + _PAUSE
        if due - now > _BURST * _PAUSE:
            await anyio.sleep(due - now - _BURST * _PAUSE)

    async def _status_of(self, node_id: NodeId) -> NodeStatus | None:
        try:
            with anyio.fail_after(self._timeout):
                async with self._channels.make(await self._directory.resolve_node(node_id)) as channel:
                    info = await ConnectionServiceStub(channel).get_connection_info(ConnectionInfoRequestProto())
                    if info.node_id is not None and NodeIdConverter.from_proto(info.node_id) == node_id:
                        return NodeStatusConverter.from_proto(info.status)
        except BaseException as error:  # noqa: BLE001 - a directory or an interceptor may raise anything
            error = contained(error, node_id, _log)
            # A node that rejects the query is running. If it shuts down, its stream will show that.
            if isinstance(error, RpcError) and error.status in _REFUSALS:
                return NodeStatus.ACTIVE
            _log.debug("failed to verify the announced status of %s: %s", node_id, error)
        return None

    def __repr__(self) -> str:
        return f"<Inquiry, {len(self._asking)} nodes asked>"


class Departures:
    """Polls each departed node until it is active again or no longer listed.

    A returning node announces itself only to the running nodes on its own list, so clients and restarting nodes miss
    that. A directory with leases needs no polling. ``backoff`` gives the delays between queries.
    """

    def __init__(
        self, directory: Lookup, inquiry: Inquiry, backoff: BackoffPolicy, random: Random, tasks: Tasks
    ) -> None:
        self._directory = directory
        self._inquiry = inquiry
        self._backoff = backoff
        self._random = random
        self._tasks = tasks
        self._away: dict[NodeId, anyio.Event] = {}

    def see(self, node_id: NodeId, status: NodeStatus) -> None:
        """Record another node's new status. Does not wait."""
        if status is NodeStatus.ACTIVE:
            back = self._away.pop(node_id, None)
            if back is not None:
                back.set()
        elif node_id not in self._away and not self._directory.leased and self._directory.knows(node_id):
            self._away[node_id] = anyio.Event()
            with free():  # the caller may be an invocation
                start_shared(self._tasks, self._ask_until_back, node_id, self._away[node_id])

    async def _ask_until_back(self, node_id: NodeId, back: anyio.Event) -> None:
        for attempt in count(1):
            with anyio.move_on_after(self._backoff.delay(attempt, self._random)):
                await back.wait()
            if back.is_set():
                return
            if not self._directory.knows(node_id):
                del self._away[node_id]
                return
            await self._inquiry.look(node_id)

    def __repr__(self) -> str:
        return f"<Departures: {len(self._away)} nodes are away>"
