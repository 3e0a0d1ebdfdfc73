"""``grpclib.testing``: a channel to services in the same process."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Any, cast

from orbit_net import testing
from orbit_net.grpclib._buffers import returning_bytes
from orbit_net.grpclib._forwarding import other_names
from orbit_net.grpclib.client import Channel
from orbit_net.grpclib.config import channel_settings, server_settings
from orbit_net.grpclib.encoding.proto import status_details_codec as details_codec
from orbit_net.grpclib.handlers import Handlers
from orbit_net.grpclib.server import CLEANUP, Server

if TYPE_CHECKING:
    from collections.abc import Collection

    from grpclib.encoding.base import CodecBase, StatusDetailsCodecBase

__all__ = ["ChannelFor"]
__getattr__ = other_names(__name__)


class ChannelFor(testing.ChannelFor):
    """An async context manager that yields a grpclib-style channel to an in-memory server of ``services``.

    The attribute ``_server`` is the server, for use with ``grpclib.events.listen``.
    """

    _orbit_channel_class = Channel
    _orbit_server_class = Server
    _orbit_handlers_class = Handlers
    _orbit_sees_unknown_methods = False

    def __init__(
        self,
        services: Collection[Any],
        codec: CodecBase | None = None,
        status_details_codec: StatusDetailsCodecBase | None = None,
    ) -> None:
        running = self._orbit_handlers_class(CLEANUP)
        super().__init__(
            services,
            returning_bytes(codec),
            returning_bytes(details_codec(codec, status_details_codec)),
            settings=channel_settings(None),
            server_settings=replace(server_settings(None), hide_methods=self._orbit_sees_unknown_methods),
            server_interceptors=[running],
        )
        self._server = self._orbit_server_class.over(self.server, running)

    async def open(self) -> Channel:  # type: ignore[override]
        """Open the in-memory server and the channel, and return the channel."""
        channel = self._channel = self._orbit_channel_class.over(await super().open())  # grpclib's name for it
        return channel

    async def __aenter__(self) -> Channel:  # type: ignore[override]
        return cast("Channel", await super().__aenter__())
