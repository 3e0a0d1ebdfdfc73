"""How a node tells the others of a static directory that it leaves, and how they make sure that it does.

Orbit's messages have no word for it, so the status travels as metadata of ``GetConnectionInfo``, which a peer that does
not know of it ignores.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._base.aio.gather import gather
from orbit_net._cluster.actors.chain import free
from orbit_net._rpc.client.interceptors import contained
from orbit_net.errors import ConfigurationError, RpcError
from orbit_net.model import NodeId, NodeIdConverter, NodeStatus, NodeStatusConverter
from orbit_net.proto.orbit.shared import ConnectionInfoRequestProto
from orbit_net.proto.orbit.shared.services import ConnectionServiceStub
from orbit_net.status import Status

if TYPE_CHECKING:
    from orbit_net._base.aio.tasks import Tasks
    from orbit_net._cluster.directory.lookup import Lookup
    from orbit_net._rpc.client.channel_factory import ChannelFactory
    from orbit_net._rpc.http2.metadata import Metadata
    from orbit_net.directory import Directory


_NODE: Final = "orbit-node"
_STATUS: Final = "orbit-node-status"

_PAUSE: Final = 0.1
"""Seconds between two questions to one node, however often somebody says something of it: each is a connection."""
_AT_ONCE: Final = 10
"""Questions that may follow each other without one: a node that leaves says two things."""

_REFUSALS: Final = (Status.PERMISSION_DENIED, Status.UNAUTHENTICATED)
"""How a node answers that does not say what it is."""

_log = logging.getLogger("orbit_net.messaging")


async def announce(
    node_id: NodeId,
    status: NodeStatus,
    directory: Directory,
    timeout: float,
    channels: ChannelFactory,
) -> None:
    """Tell every node that has to be told; one that does not answer within ``timeout`` seconds is left out."""

    async def tell(other: NodeId) -> None:
        try:
            async with channels.make(await directory.resolve_node(other)) as channel:
                await ConnectionServiceStub(channel).get_connection_info(
                    ConnectionInfoRequestProto(),
                    timeout=timeout,
                    metadata={_NODE: str(node_id), _STATUS: status.name},
                )
        except BaseException as error:  # noqa: BLE001 - a directory or an interceptor may raise anything
            error = contained(error, other, _log)
            _log.warning("%s was not told that %s is %s: %s", other, node_id, status.name, error)

    others = directory.others()
    if others:
        await gather(tell, [(other,) for other in others])


def announcement(metadata: Metadata) -> tuple[NodeId, NodeStatus] | None:
    """Return what a call says of a node, or None; what a later version may say is not understood, and does no harm."""
    name, status = metadata.get(_NODE), metadata.get(_STATUS)
    if not (isinstance(name, str) and isinstance(status, str) and status in NodeStatus.__members__):
        return None
    try:
        return NodeId.parse(name), NodeStatus[status]
    except ConfigurationError as error:
        _log.debug("a node told its status and not its name: %s", error)
        return None


class Inquiry:
    """Asks a node itself for its status, where anybody may have said something of it.

    Whoever says that a node leaves has it looked at, at the address that the directory has, and no more: so nobody can
    talk the nodes of a cluster out of each other.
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
        """Return when the directory knows what the node says of itself, asked after this call, or that it is silent."""
        answered = self._next.setdefault(node_id, anyio.Event())
        if node_id not in self._asking:
            self._asking.add(node_id)
            with free():  # others may wait for the same answer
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
        """Wait where the node was asked too often (the generic cell rate algorithm, ITU-T I.371)."""
        now = anyio.current_time()
        due = max(now, self._due.get(node_id, now))
        self._due[node_id] = due + _PAUSE
        if due - now > _AT_ONCE * _PAUSE:
            await anyio.sleep(due - now - _AT_ONCE * _PAUSE)

    async def _status_of(self, node_id: NodeId) -> NodeStatus | None:
        try:
            with anyio.fail_after(self._timeout):
                async with self._channels.make(await self._directory.resolve_node(node_id)) as channel:
                    info = await ConnectionServiceStub(channel).get_connection_info(ConnectionInfoRequestProto())
                    if info.node_id is not None and NodeIdConverter.from_proto(info.node_id) == node_id:
                        return NodeStatusConverter.from_proto(info.status)
        except BaseException as error:  # noqa: BLE001 - a directory or an interceptor may raise anything
            error = contained(error, node_id, _log)
            # Whoever refuses is there. If it leaves, its next stream ends by that.
            if isinstance(error, RpcError) and error.status in _REFUSALS:
                return NodeStatus.ACTIVE
            _log.debug("%s was said to leave, and does not answer: %s", node_id, error)
        return None

    def __repr__(self) -> str:
        return f"<Inquiry, {len(self._asking)} nodes asked>"
