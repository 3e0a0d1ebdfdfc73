"""The channels of single calls to other nodes, kept from one call to the next."""

from __future__ import annotations

from typing import TYPE_CHECKING, Self

import anyio

from orbit_net._base.aio.tasks import Openable, TaskOwner

if TYPE_CHECKING:
    from orbit_net._rpc.client.channel_factory import ChannelFactory
    from orbit_net.client import Channel


_CLOSE_GRACE = 0.2
"""Seconds that leaving waits for the other ends to read the last frames."""


class CallChannels(Openable):
    """One channel for each address that was asked, made by ``factory`` at the first call.

    Needs ``async with``, which closes them, and watches the certificates of the factory.
    """

    def __init__(self, factory: ChannelFactory) -> None:
        self._factory = factory
        self._tasks = TaskOwner("the calls of a Raft transport")
        self._channels: dict[str, tuple[Channel, anyio.CancelScope]] = {}

    async def open(self) -> Self:
        """Begin; connections are made when they are asked for."""
        await self._tasks.open()
        self._tasks.start_soon(self._factory.watch)
        return self

    async def aclose(self) -> None:
        """Close all connections, within one grace."""
        await self._tasks.close(self._finish)

    async def _finish(self) -> None:
        # All are closed first and waited for then, so that the grace is one for all.
        transports = [channel.transport for channel, _ in self._channels.values()]
        for address in list(self._channels):
            self.drop(address)
        with anyio.move_on_after(_CLOSE_GRACE):
            for transport in transports:
                await transport.wait_idle()

    def get(self, address: str) -> Channel:
        """Return the channel to ``address``; raises :class:`ConfigurationError` for a malformed one."""
        found = self._channels.get(address)
        if found is None:
            found = self._channels[address] = (self._factory.make(address), anyio.CancelScope())
            found[0].attach(self._tasks)
            self._tasks.start_soon(self._run, *found)
        return found[0]

    @staticmethod
    async def _run(channel: Channel, scope: anyio.CancelScope) -> None:
        with scope:
            await channel.run()

    def drop(self, address: str) -> None:
        """Close the channel to an address that nobody has any more: what is open there fails. Does not wait."""
        found = self._channels.pop(address, None)
        if found is not None:
            channel, scope = found
            channel.close()
            scope.cancel()

    def __len__(self) -> int:
        return len(self._channels)

    def __repr__(self) -> str:
        return f"<CallChannels to {', '.join(self._channels) or 'nobody'}>"
