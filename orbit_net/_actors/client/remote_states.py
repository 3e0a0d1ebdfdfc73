"""Reads scans and watches from the nodes of a client."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._base.aio.lifecycle import close_in_turn
from orbit_net.errors import ConfigurationError, RpcError
from orbit_net.proto.orbit.node import ReadStatesRequest
from orbit_net.proto.orbit.node.services import StateServiceStub
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from orbit_net._actors.client.states import Page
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
    def __init__(self, responses: ResponseStream[ReadStatesResponse]) -> None:
        self._responses = responses
        self.first: Page | None = None

    async def next_page(self) -> Page:
        if self.first is not None:
            page, self.first = self.first, None
            return page
        with anyio.move_on_after(_SILENCE):
            if (response := await anext(self._responses, None)) is not None:
                return [(row.id, row.record or None) for row in response.rows], response.is_current
        raise RpcError(Status.UNAVAILABLE, "the node has stopped sending states")


class RemoteStates:
    """Opens streams through ``channels``. ``targets`` returns the addresses of the nodes, first those that work."""

    def __init__(
        self, channels: ChannelFactory, targets: Callable[[], Sequence[str]], is_open: Callable[[], bool]
    ) -> None:
        self._factory = channels
        self._targets = targets
        self._is_open = is_open
        self._channels: dict[str, Channel] = {}

    async def open(self, actor_type: str, prefix: str, *, watch: bool) -> _Stream:
        """Return the pages from the first node that can serve them. Raises :class:`RpcError`."""
        request, errors = ReadStatesRequest(type=actor_type, prefix=prefix, watch=watch), []
        for target in self._targets():
            stream = _Stream(StateServiceStub(await self.channel(target)).read_states(request))
            try:
                stream.first = await stream.next_page()
            except RpcError as error:
                if error.status not in _TRY_ANOTHER:
                    raise
                errors.append(error)
            else:
                return stream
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
