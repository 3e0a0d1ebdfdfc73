"""Keeps one stream of actor invocations open to each peer node."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._base.aio.tasks import start_shared
from orbit_net._rpc.transport.timers import Timers
from orbit_net._transports.streams.chain import free
from orbit_net._transports.streams.handshake import UnidentifiedPeers
from orbit_net._transports.streams.link import NodeLink
from orbit_net.errors import ConnectionLost
from orbit_net.model import NodeStatus

if TYPE_CHECKING:
    from random import Random

    from orbit_net._base.aio.tasks import Tasks
    from orbit_net._rpc.client.channel_factory import ChannelFactory
    from orbit_net._transports.common.directory.lookup import Lookup
    from orbit_net._transports.streams.settings import LinkSettings
    from orbit_net.model import NodeId
    from orbit_net.security import ClusterSecurity


class LinkPool:
    """Opens a link on first use, and replaces it when the peer's address changes."""

    def __init__(
        self,
        source: NodeId,
        directory: Lookup,
        settings: LinkSettings,
        channels: ChannelFactory,
        random: Random,
        security: ClusterSecurity | None = None,
    ) -> None:
        self.timers = Timers()
        self.channels = channels
        self._source = source
        self._directory = directory
        self._settings = settings
        self._random = random
        self._unidentified_peers = UnidentifiedPeers()
        self._security = security
        self._links: dict[NodeId, NodeLink] = {}
        self._tasks: Tasks | None = None
        self._closed = False

    def start(self, tasks: Tasks) -> None:
        """Set the task group in which the links run."""
        self._tasks = tasks
        tasks.start_soon(self.timers.run)
        tasks.start_soon(self.channels.watch)

    def get(self, node_id: NodeId) -> NodeLink | None:
        """Return the link to a node, or None."""
        return self._links.get(node_id)

    async def open(self, node_id: NodeId) -> NodeLink:
        """Return a link to a node's current address.

        Raises :class:`NodeNotFound`, or :class:`ConfigurationError` if the address conflicts with the TLS settings.
        """
        target = await self._directory.resolve_node(node_id)
        # Check after the await: another invocation may have opened the link meanwhile.
        link = self._links.get(node_id)
        if link is not None and link.target == target:
            return link
        if self._closed or self._tasks is None:
            raise ConnectionLost("cannot connect to another node: this node is not running")
        channels = self.channels
        new = NodeLink(
            self._source,
            node_id,
            target,
            settings=self._settings,
            tls=channels.credentials(target),
            interceptors=channels.interceptors,
            connector=channels.connector(target),
            random=self._random,
            timers=self.timers,
            strangers=self._unidentified_peers,
            security=self._security,
            on_drained=lambda: self._directory.node_status(node_id, NodeStatus.DRAINING),
        )
        self._links[node_id] = new
        with free():  # a link outlives the call that opens it
            start_shared(self._tasks, new.run)
        if link is not None:
            link.retire()
        return new

    def retire(self, node_id: NodeId, *, has_failed: bool = False) -> None:
        """Retire the link to a node that has stopped. Its unanswered requests are retried elsewhere where that
        is safe.
        """
        link = self._links.pop(node_id, None)
        if link is None:
            return
        if has_failed:
            link.retire_failed()
        else:
            link.retire()

    def close(self) -> None:
        """Close every link. Does not wait."""
        self._closed = True
        for link in self._links.values():
            link.close()
        self._links.clear()

    def __len__(self) -> int:
        return len(self._links)
