"""A channel and a server connected in memory, so that progress depends only on the scheduler."""

from contextlib import asynccontextmanager

import anyio

from orbit_net.testing import ChannelFor, MemoryConnector, memory_pair
from support.echo import Echo, EchoStub, RawCodec
from support.timeouts import HANG

__all__ = ["HANG", "MemoryConnector", "in_memory", "memory_pair"]


@asynccontextmanager
async def in_memory(
    service=None, *, settings=None, channel_settings=None, server_interceptors=(), hang=HANG, **options
):
    """Yield ``(server, channel, stub)`` over memory streams; ``channel.subchannel._connector`` is the network."""
    site = ChannelFor(
        [service or Echo()],
        RawCodec(),
        settings=channel_settings,
        server_settings=settings,
        server_interceptors=server_interceptors,
        **options,
    )
    with anyio.fail_after(hang):
        async with site as channel:
            yield site.server, channel, EchoStub(channel)
