"""Channels to other nodes that stay connected between unary calls."""

from __future__ import annotations

from typing import TYPE_CHECKING, Self

import anyio

from orbit_net._base.aio.lifecycle import Openable
from orbit_net._base.aio.tasks import TaskOwner, start_shared

if TYPE_CHECKING:
    from orbit_net._rpc.client.channel_factory import ChannelFactory
    from orbit_net.client import Channel

_CLOSE_GRACE = 0.2
"""Seconds that closing waits for peers to read the last frames."""


class CallChannels(Openable):
    """Channels for unary calls, one per address, created by ``factory`` on first use.

    ``async with`` closes them on exit, and meanwhile reloads the factory's certificates. With ``tasks``, they run
    there instead, and need no ``async with``.
    """

    def __init__(self, factory: ChannelFactory, tasks: TaskOwner | None = None) -> None:
        self._factory = factory
        self._tasks = TaskOwner("a set of channels") if tasks is None else tasks
        self._channels: dict[str, tuple[Channel, anyio.CancelScope]] = {}

    async def open(self) -> Self:
        """Start the background tasks. Connections are made on demand."""
        await self._tasks.open()
        self._tasks.start_soon(self._factory.watch)
        return self

    async def aclose(self) -> None:
        """Close all connections, within one grace period."""
        await self._tasks.close(self._finish)

    async def _finish(self) -> None:
        # Close all before waiting for any, so that they share the grace period.
        transports = [channel.transport for channel, _ in self._channels.values()]
        self.drop_all()
        with anyio.move_on_after(_CLOSE_GRACE):
            for transport in transports:
                await transport.wait_idle()

    def get(self, address: str) -> Channel:
        """Return the channel to ``address``; raises :class:`ConfigurationError` for a malformed one."""
        found = self._channels.get(address)
        if found is None:
            found = self._channels[address] = (self._factory.make(address), anyio.CancelScope())
            found[0].attach(self._tasks)
            start_shared(self._tasks, self._run, *found)
        return found[0]

    @staticmethod
    async def _run(channel: Channel, scope: anyio.CancelScope) -> None:
        with scope:
            await channel.run()

    def drop(self, address: str) -> None:
        """Close the channel to an address that is no longer used, failing its calls. Does not wait."""
        found = self._channels.pop(address, None)
        if found is not None:
            channel, scope = found
            channel.close()
            scope.cancel()

    def drop_all(self) -> None:
        """Close all channels. Does not wait."""
        for address in list(self._channels):
            self.drop(address)

    def __len__(self) -> int:
        return len(self._channels)

    def __repr__(self) -> str:
        return f"<CallChannels to {', '.join(self._channels) or 'no peers'}>"
