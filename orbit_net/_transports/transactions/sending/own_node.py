"""A sender's route to its own node while its server drains; see :mod:`orbit_net._rpc.server.own_connections`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._transports.common.directory.call_channels import CallChannels
from orbit_net.errors import ConnectError

if TYPE_CHECKING:
    from collections.abc import Callable

    from anyio.abc import ByteStream

    from orbit_net._base.aio.tasks import TaskOwner
    from orbit_net._rpc.client.channel_factory import ChannelFactory
    from orbit_net._rpc.server.own_connections import OwnConnections
    from orbit_net.client import Channel


class OwnNode:
    """The servers of a node's transaction service, and the channels to them. Those have the options of the pool.

    They bypass the pool itself, whose circuit breaker may have opened when the port closed.
    """

    def __init__(self, factory: Callable[[], ChannelFactory], tasks: TaskOwner) -> None:
        self._factory = factory
        self._tasks = tasks
        self._servers: list[OwnConnections] = []
        self._channels: CallChannels | None = None

    def add_server(self, server: OwnConnections) -> None:
        """Record a server that has opened."""
        self._servers = [*(other for other in self._servers if not other.has_ended), server]

    def is_draining(self, address: str) -> bool:
        """Return whether messages to the node's ``address`` need :meth:`channel`."""
        return self._draining_at(address) is not None

    def _draining_at(self, address: str) -> OwnConnections | None:
        """Return a server that is finishing its open calls, unless another one still listens at ``address``."""
        draining = [server for server in self._servers if server.is_available]
        if not draining or not self._tasks.running:
            return None
        # No port matches if it is mapped, as by a container.
        candidates = [server for server in self._servers if server.listens_at(address)] or self._servers
        if any(not (server.is_available or server.has_ended) for server in candidates):
            return None
        return next((server for server in draining if server in candidates), draining[0])

    def channel(self, address: str) -> Channel:
        """Return the channel to the draining server."""
        if self._channels is None:
            factory = self._factory().with_connector(self._connect)
            self._channels = CallChannels(factory, self._tasks)
        return self._channels.get(address)

    async def _connect(self, address: str) -> ByteStream:
        server = self._draining_at(address)
        if server is None:
            raise ConnectError("cannot connect: the node's server has finished its drain")
        return await server.connect(address)

    def close(self) -> None:
        """Close the channels. Does not wait."""
        if self._channels is not None:
            self._channels.drop_all()

    def __repr__(self) -> str:
        return f"<OwnNode with {len(self._servers)} servers>"
