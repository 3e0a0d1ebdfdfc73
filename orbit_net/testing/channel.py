"""A test channel to gRPC services that run in the same process, without sockets."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, cast

import anyio

from orbit_net._base.aio.lifecycle import Openable, close_in_turn, opening
from orbit_net._base.aio.tasks import TaskOwner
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
"""Seconds to wait on exit for handlers and final frames; only a stalled stream needs them."""


@set_module("orbit_net.testing")
class ChannelFor(Openable):
    """An async context manager that yields a :class:`~orbit_net.client.Channel` to an in-memory server.

    Inside the block, ``server`` is the server and ``connector`` counts the connections. Both sides are closed on exit,
    also after a cancellation. The first three parameters are those of grpclib's ``ChannelFor``.

    Args:
        services: The services to serve.
        codec: The message codec of both sides.
        status_details_codec: The codec of status details on both sides.
        settings: The channel's settings.
        interceptors: The channel's interceptors.
        service_config: The channel's service config.
        random: The channel's random number generator.
        server_settings: The server's settings.
        server_interceptors: The server's interceptors.
        wrap: Wraps the client's end of each connection, for example in a :class:`~orbit_net.testing.FaultyStream`.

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
        service_config: ServiceConfig | str | bytes | Mapping[str, Any] | None = None,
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
        self.__options: Mapping[str, Any] = {
            "codec": codec,
            "status_details_codec": status_details_codec,
            "settings": settings,
            "interceptors": interceptors,
            "service_config": service_config,
            "random": random,
        }
        self.__wrap = wrap
        self.__tasks = TaskOwner("a ChannelFor")
        self.__channel: Channel | None = None

    async def __aenter__(self) -> Channel:  # type: ignore[override]
        return cast("Channel", await super().__aenter__())

    async def open(self) -> Channel:
        """Open the server and the channel, and return the channel."""
        self._bind_loop()
        self.__tasks.check_new()
        self.connector = MemoryConnector(self.__tasks, self.server.serve_stream, wrap=self.__wrap)
        channel = self.__channel = Channel(_TARGET, connector=self.connector, **self.__options)
        try:
            with opening("a ChannelFor"):
                await self.server.open()
                await self.__tasks.open()
                await channel.open()
        except BaseException:
            await self.aclose()
            raise
        return channel

    async def aclose(self) -> None:
        """Close the channel, then the server."""
        # The channel says GOAWAY first, then the server's side of the connections ends, and last the server itself.
        if self.__channel is not None:
            await close_in_turn(self.__channel.aclose, self.__end, self.server.aclose)

    async def __end(self) -> None:
        self.server.close()
        await self.__tasks.close(self.__finish)

    async def __finish(self) -> None:
        with anyio.move_on_after(_CLOSE_GRACE):
            await self.server.wait_closed()

    def __repr__(self) -> str:
        return f"<ChannelFor {self.server!r}>"
