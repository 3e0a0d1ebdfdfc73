"""The gRPC channelz service (``grpc.channelz.v1.Channelz``), backed by a registry."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, TypeVar

from grpclib.exceptions import GRPCError

from orbit_net._base.public import set_module
from orbit_net._rpc.services.channelz.describe import (
    channel_message,
    listening_message,
    server_message,
    socket_message,
    socket_ref,
    subchannel_message,
)
from orbit_net.proto.grpc.channelz import v1
from orbit_net.proto.grpc.channelz.v1.services import ChannelzBase
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._rpc.services.channelz.entries import ChannelEntry, ServerEntry
    from orbit_net._rpc.services.channelz.registry import ChannelzRegistry


Item = TypeVar("Item")

_PAGE: Final = 100
"""The maximum number of items in one response."""


@set_module("orbit_net.channelz")
class Channelz(ChannelzBase):
    """The gRPC channelz service, which reports the channels and servers in ``registry`` to tools such as grpcdebug.

    It exposes addresses and certificates, so serve it only to operators. Unknown IDs fail with NOT_FOUND.

    Example::

        registry = ChannelzRegistry()
        async with registry.add(Channel("localhost:50051")) as channel:
            async with registry.add(Server([Greeter(), Channelz(registry)])) as server: ...
    """

    def __init__(self, registry: ChannelzRegistry) -> None:
        self._registry = registry

    async def get_top_channels(self, request: v1.GetTopChannelsRequest) -> v1.GetTopChannelsResponse:
        """Return a page of channels, starting at an ID."""
        channels = [(entry.id, entry) for entry in self._registry.channels]
        found, end = _page(channels, request.start_channel_id, request.max_results)
        # Held weakly: it may have gone between the list and this line.
        messages = [message for _, entry in found if (message := _channel(entry)) is not None]
        return v1.GetTopChannelsResponse(channel=messages, end=end)

    async def get_servers(self, request: v1.GetServersRequest) -> v1.GetServersResponse:
        """Return a page of servers, starting at an ID."""
        servers = [(entry.id, entry) for entry in self._registry.servers]
        found, end = _page(servers, request.start_server_id, request.max_results)
        alive = [(entry, entry.server()) for _, entry in found]
        messages = [server_message(entry, server) for entry, server in alive if server is not None]
        return v1.GetServersResponse(server=messages, end=end)

    async def get_server(self, request: v1.GetServerRequest) -> v1.GetServerResponse:
        """Return one server by ID."""
        entry = self._server(request.server_id)
        server = entry.server()
        if server is None:
            raise _missing("server", request.server_id)
        return v1.GetServerResponse(server=server_message(entry, server))

    async def get_server_sockets(self, request: v1.GetServerSocketsRequest) -> v1.GetServerSocketsResponse:
        """Return a page of a server's connections, starting at an ID."""
        sockets = self._server(request.server_id).sockets
        found, end = _page(sockets, request.start_socket_id, request.max_results)
        return v1.GetServerSocketsResponse(socket_ref=[socket_ref(*pair) for pair in found], end=end)

    async def get_channel(self, request: v1.GetChannelRequest) -> v1.GetChannelResponse:
        """Return one channel by ID."""
        for entry in self._registry.channels:
            message = _channel(entry) if entry.id == request.channel_id else None
            if message is not None:
                return v1.GetChannelResponse(channel=message)
        raise _missing("channel", request.channel_id)

    async def get_subchannel(self, request: v1.GetSubchannelRequest) -> v1.GetSubchannelResponse:
        """Return one subchannel by ID."""
        for entry, subchannel in self._registry.subchannels:
            if entry.id == request.subchannel_id:
                return v1.GetSubchannelResponse(subchannel=subchannel_message(entry, subchannel))
        raise _missing("subchannel", request.subchannel_id)

    async def get_socket(self, request: v1.GetSocketRequest) -> v1.GetSocketResponse:
        """Return one connection or listening socket by ID."""
        for id_, socket in self._registry.sockets:
            if id_ == request.socket_id:
                describe = listening_message(id_, socket) if isinstance(socket, str) else socket_message(id_, socket)
                return v1.GetSocketResponse(socket=describe)
        raise _missing("socket", request.socket_id)

    def _server(self, server_id: int) -> ServerEntry:
        for entry in self._registry.servers:
            if entry.id == server_id:
                return entry
        raise _missing("server", server_id)


def _channel(entry: ChannelEntry) -> v1.Channel | None:
    channel = entry.channel()
    return None if channel is None else channel_message(entry, channel)


def _page(items: Sequence[tuple[int, Item]], start: int, most: int) -> tuple[Sequence[tuple[int, Item]], bool]:
    """Return one page of ``items``, which are sorted by ID, and whether it is the last."""
    if start < 0 or most < 0:
        raise GRPCError(Status.INVALID_ARGUMENT, f"start id {start} and max_results {most} must not be negative")
    wanted = [pair for pair in items if pair[0] >= start]
    # channelz.proto: with max_results 0 the server chooses the size of a page; ``end`` says whether there is another.
    page = wanted[: min(most or _PAGE, _PAGE)]
    return page, len(page) == len(wanted)


def _missing(kind: str, id_: int) -> GRPCError:
    return GRPCError(Status.NOT_FOUND, f"there is no {kind} with the id {id_}")
