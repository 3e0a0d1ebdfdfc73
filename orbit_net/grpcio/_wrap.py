"""grpcio's interface for a native channel."""

from __future__ import annotations

from typing import TYPE_CHECKING, overload

from orbit_net import client, sync
from orbit_net.grpcio import _channel
from orbit_net.grpcio.aio import _channel as _aio_channel

if TYPE_CHECKING:
    from orbit_net.grpcio._interfaces import Channel
    from orbit_net.grpcio.aio._base_channel import Channel as AioChannel


@overload
def wrap_channel(channel: sync.Channel) -> Channel: ...
@overload
def wrap_channel(channel: client.Channel) -> AioChannel: ...
def wrap_channel(channel: object) -> Channel | AioChannel:
    """Return a channel for grpcio stubs that shares a native channel's connections, settings and interceptors.

    A channel of :mod:`orbit_net.sync` gives a blocking channel, and an open one of :mod:`orbit_net.client` gives an aio
    channel. Closing the result closes ``channel``. This function is not part of grpcio.
    """
    if isinstance(channel, sync.Channel):
        return _channel.Channel(channel._bound)
    if isinstance(channel, client.Channel):
        return _aio_channel.Channel(channel, None, None)
    raise TypeError(f"expected a Channel of orbit_net.client or orbit_net.sync, not {type(channel).__name__}")
