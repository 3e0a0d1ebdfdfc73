"""A channel to services in the same process."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, cast

import anyio

from orbit_net._base.aio.lifecycle import close_in_turn, opening
from orbit_net._base.aio.tasks import Openable, TaskOwner
from orbit_net._base.public import set_module
from orbit_net.client import Channel
from orbit_net.server import Server
from orbit_net.testing.memory import MemoryConnector

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Mapping, Sequence
    from random import Random

    from anyio.abc import ByteStream

    from orbit_net.client import ChannelSettings, OutgoingCall, ServiceConfig
    from orbit_net.codec import AnyCodec
    from orbit_net.interceptor import Interceptor
    from orbit_net.server import ServerSettings, ServerStream

__all__ = ["ChannelFor"]

_TARGET: Final = "memory:1"
_CLOSE_GRACE: Final = 2.0
"""Seconds that leaving waits for handlers and last frames; only a stream that stands still needs them."""


@set_module("orbit_net.testing")
class ChannelFor(Openable):
    """``async with`` gives a :class:`~orbit_net.client.Channel` to a server of ``services``, over memory.

    The first three parameters are those of grpclib's class of this name: ``codec`` and ``status_details_codec`` are for
    both sides. ``settings``, ``interceptors``, ``service_config`` and ``random`` are the channel's, ``server_settings``
    and ``server_interceptors`` the server's. ``wrap`` may put something around the channel's end of each connection, a
    :class:`~orbit_net.testing.FaultyStream` for example. Inside the block, ``server`` is the server and ``connector``
    counts the connections.

    Cancellation: leaving closes both sides whatever happens; an exception of the block passes through as it is.

    Example::

        async with ChannelFor([Greeter()]) as channel:
            reply = await GreeterStub(channel).say(Hello(name="Ada"))
    """

    server: Server
    connector: MemoryConnector

    def __init__(
        self,
        services: Collection[Any],
        codec: AnyCodec | None = None,
        status_details_codec: Any = None,
        *,
        settings: ChannelSettings | None = None,
        interceptors: Sequence[Interceptor[OutgoingCall]] = (),
        service_config: ServiceConfig | str | Mapping[str, Any] | None = None,
        random: Random | None = None,
        server_settings: ServerSettings | None = None,
        server_interceptors: Sequence[Interceptor[ServerStream[Any, Any]]] = (),
        wrap: Callable[[ByteStream], ByteStream] | None = None,
    ) -> None:
        self.server = Server(
            services,
            codec=codec,
            status_details_codec=status_details_codec,
            settings=server_settings,
            interceptors=server_interceptors,
        )
        self._options: Mapping[str, Any] = {
            "codec": codec,
            "status_details_codec": status_details_codec,
            "settings": settings,
            "interceptors": interceptors,
            "service_config": service_config,
            "random": random,
        }
        self._wrap = wrap
        self._tasks = TaskOwner("a ChannelFor")
        self._channel: Channel | None = None

    async def __aenter__(self) -> Channel:  # type: ignore[override]
        return cast("Channel", await super().__aenter__())

    async def open(self) -> Channel:
        """Open the server and the channel, and return the channel."""
        self._tasks.check_new()
        self.connector = MemoryConnector(self._tasks, self.server.serve_stream, wrap=self._wrap)
        channel = self._channel = Channel(_TARGET, connector=self.connector, **self._options)
        try:
            with opening("a ChannelFor"):
                await self.server.open()
                await self._tasks.open()
                await channel.open()
        except BaseException:
            await self.aclose()
            raise
        return channel

    async def aclose(self) -> None:
        """Close the channel, then the server."""
        # The channel says GOAWAY first, then the server's side of the connections ends, and last the server itself.
        if self._channel is not None:
            await close_in_turn(self._channel.aclose, self._end, self.server.aclose)

    async def _end(self) -> None:
        self.server.close()
        await self._tasks.close(self._finish)

    async def _finish(self) -> None:
        with anyio.move_on_after(_CLOSE_GRACE):
            await self.server.wait_closed()

    def __repr__(self) -> str:
        return f"<ChannelFor {self.server!r}>"
