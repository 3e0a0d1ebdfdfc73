"""Reads queries and watches from the nodes of a client."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._actors.client.pages import HeldPages
from orbit_net._base.aio.lifecycle import close_in_turn
from orbit_net._base.aio.slices import Breaks
from orbit_net.errors import ConfigurationError, DecodeError, RpcError
from orbit_net.proto.orbit.node import ReadStatesRequest
from orbit_net.proto.orbit.node.services import StateServiceStub
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from orbit_net._actors.classes.records.queries import Filter, Query
    from orbit_net._actors.client.pages import Page, Pages
    from orbit_net._rpc.client.channel_factory import ChannelFactory
    from orbit_net.client import Channel, ResponseStream
    from orbit_net.proto.orbit.node import ReadStatesResponse

_SILENCE: Final = 15.0
"""Seconds without a page after which a node counts as lost. An idle watch gets an empty one far more often."""
MAX_CONNECTIONS: Final = 1_000
"""Connections to one node. Each takes only so many streams, and a further one would wait behind open watches."""
_PAUSE: Final = 0.25
_NO_NODE: Final = (Status.UNAVAILABLE, Status.DEADLINE_EXCEEDED)
_TRY_ANOTHER: Final = (*_NO_NODE, Status.UNIMPLEMENTED, Status.RESOURCE_EXHAUSTED)


class _Stream:
    """The pages from one node. ``is_filtered`` and ``count`` are those of the latest."""

    def __init__(self, responses: ResponseStream[ReadStatesResponse]) -> None:
        self._responses = responses
        self._first: Page | None = None
        self.is_filtered = False
        self.count = 0

    async def start(self) -> None:
        """Wait for the first page. If the node runs the query, for its result, since another node may still do that."""
        rows, is_current = await self.next_page()
        while self.is_filtered and not (rows or is_current):
            rows, is_current = await self.next_page()
        self._first = rows, is_current

    async def next_page(self) -> Page:
        if self._first is not None:
            page, self._first = self._first, None
            return page
        with anyio.move_on_after(_SILENCE):
            if (response := await anext(self._responses, None)) is not None:
                if response.unreadable:
                    raise DecodeError(response.unreadable)
                self.is_filtered = response.is_filtered
                self.count = response.count
                return [(row.id, row.record or None) for row in response.rows], response.is_current
        raise RpcError(Status.UNAVAILABLE, "the node has stopped sending states")

    async def run(self, found: Filter) -> Filter:
        """Pass the rows of a plain scan through a filter."""
        breaks = Breaks()
        is_current = False
        while not is_current:
            rows, is_current = await self.next_page()
            for actor, text in rows:
                found.add(actor, text or "")
                if breaks.is_due():
                    await breaks.take()
        return found


class RemoteStates:
    """Opens streams through ``channels``. ``targets`` returns the addresses of the nodes, first those that work."""

    def __init__(
        self, channels: ChannelFactory, targets: Callable[[], Sequence[str]], is_open: Callable[[], bool]
    ) -> None:
        self._factory = channels
        self._targets = targets
        self._is_open = is_open
        self._channels: dict[str, Channel] = {}

    async def scan(self, query: Query) -> Pages:
        """Return the pages of a result. Raises :class:`RpcError`."""
        stream = await self._open(ReadStatesRequest(type=query.name, prefix=query.prefix, query=query.text()))
        if stream.is_filtered or query.is_plain:
            return stream
        found = await stream.run(query.new_filter(counts=False))
        return HeldPages(*found.result())

    async def count(self, query: Query) -> int:
        """Return the size of a result. Raises :class:`RpcError`."""
        request = ReadStatesRequest(type=query.name, prefix=query.prefix, query=query.text(), count=True)
        stream = await self._open(request)
        if stream.is_filtered:
            return stream.count
        return (await stream.run(query.new_filter(counts=True))).count

    async def watch(self, query: Query) -> Pages:
        """Return the pages of a watch. Raises :class:`RpcError`."""
        return await self._open(ReadStatesRequest(type=query.name, prefix=query.prefix, query=query.text(), watch=True))

    async def _open(self, request: ReadStatesRequest) -> _Stream:
        """Return the stream of the first node that runs the request, or else of the first that sends a plain scan."""
        errors = []
        plain = None
        for target in self._targets():
            stream = _Stream(StateServiceStub(await self.channel(target)).read_states(request))
            try:
                await stream.start()
            except RpcError as error:
                if error.status not in _TRY_ANOTHER:
                    raise
                errors.append(error)
                continue
            if stream.is_filtered or request.watch or not (request.query or request.count):
                return stream
            plain = plain or stream
        if plain is not None:
            return plain
        raise next((error for error in errors if error.status is not Status.UNIMPLEMENTED), errors[0])

    async def channel(self, target: str) -> Channel:
        """Return the open channel to a node."""
        if not self._is_open():
            raise ConfigurationError("the client is not open: use it inside 'async with'")
        if target not in self._channels:
            channel = self._channels[target] = self._factory.make(target)
            await channel.open()
        return self._channels[target]

    async def resumes(self, error: Exception) -> bool:
        """Return whether a watch goes on after an error, and then pause."""
        if not (isinstance(error, RpcError) and error.status in _NO_NODE and self._is_open()):
            return False
        await anyio.sleep(_PAUSE)
        return True

    async def aclose(self) -> None:
        """End all streams."""
        await close_in_turn(*(channel.aclose for channel in self._channels.values()))
