"""A network link of one client that a test can stall or disconnect without affecting other clients."""

from anyio.abc import ByteStream

from orbit_net._base.aio.tasks import Signal
from orbit_net.errors import ConnectError

__all__ = ["BreakableLink"]


class BreakableLink:
    """Wraps a network's ``connect(target)``. Pass its :meth:`connect` to nodes and resolvers as their connector."""

    def __init__(self, connect):
        self._connect = connect
        self._streams = set()
        self._changed = Signal()
        self._silent = self._severed = False

    def silence(self):
        """Stall traffic silently. Data in flight arrives when the link is restored."""
        self._silent = True

    async def sever(self):
        """Break existing connections and refuse new ones."""
        self._severed = True
        streams, self._streams = self._streams, set()
        for stream in streams:
            await stream.aclose()

    def restore(self):
        self._silent = self._severed = False
        self._changed.set()

    async def flows(self):
        """Wait while the link is stalled."""
        while self._silent:
            await self._changed.wait()

    async def connect(self, target):
        """Connect as the network does, over this line."""
        await self.flows()
        if self._severed:
            raise ConnectError(f"the line to {target} is severed")
        stream = _Stream(await self._connect(target), self)
        self._streams.add(stream)
        return stream


class _Stream(ByteStream):
    def __init__(self, stream, cable):
        self._stream = stream
        self._cable = cable

    async def receive(self, max_bytes=65_536):
        data = await self._stream.receive(max_bytes)
        await self._cable.flows()
        return data

    async def send(self, item):
        await self._cable.flows()
        await self._stream.send(item)

    async def send_eof(self):
        await self._cable.flows()
        await self._stream.send_eof()

    async def aclose(self):
        self._cable._streams.discard(self)
        await self._stream.aclose()

    @property
    def extra_attributes(self):
        return self._stream.extra_attributes
