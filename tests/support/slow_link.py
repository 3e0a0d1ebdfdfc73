"""An in-memory network link with a delay, a rate and a bottleneck queue, for tests on virtual time.

It has no tasks: a write computes when each of its segments arrives, and a read sleeps until then. As in TCP, an end
that does not read stops the sender, and data that reaches a closed end resets the connection. Packet loss and slow
start are not modelled.
"""

from collections import deque
from contextlib import asynccontextmanager
from math import inf

import anyio
from anyio.abc import ByteStream

from orbit_net._base.aio.tasks import Signal
from orbit_net.client import Channel
from orbit_net.server import Server
from orbit_net.testing import MemoryNetwork
from support.echo import Echo, EchoStub, RawCodec

__all__ = ["SlowLink", "SlowNetwork", "linked"]

_RECEIVE_BUFFER = 262_144


class SlowLink:
    """A link whose connections share the rate of each direction.

    ``rate`` is in bytes per second. ``carried`` counts the bytes that the clients and the servers have written.

    Args:
        rtt: The round-trip time in seconds.
        mbit: The rate of each direction in Mbit/s.
        queue: Seconds of data that may wait at the bottleneck, or in the sender's socket, before a write blocks.
    """

    def __init__(self, rtt, mbit, queue=0.1):
        self.rtt, self.rate, self.queue = rtt, mbit * 125_000, queue
        self.carried = [0, 0]
        self.free_at = [-inf, -inf]
        self.silent_from = inf

    def pair(self):
        """Return the client's and the server's end of a new connection."""
        client, server = _End(self, 0), _End(self, 1)
        client.peer, server.peer = server, client
        return client, server

    def silence(self):
        """Lose everything from now on, including what is in flight. Neither end is notified."""
        self.silent_from = anyio.current_time()


class SlowNetwork(MemoryNetwork):
    """A memory network that reaches each target over ``links[target]``, else over ``link``, else without delay."""

    def __init__(self, tasks, link=None):
        super().__init__(tasks)
        self.link, self.links = link, {}

    async def connect(self, target):
        if link := self.links.get(target, self.link):
            await anyio.sleep(link.rtt if link.silent_from == inf else inf)  # TCP's handshake
        return await super().connect(target)

    def _pair(self, target):
        link = self.links.get(target, self.link)
        return link.pair() if link else super()._pair(target)


@asynccontextmanager
async def linked(link, service=None, *, settings=None, channel_settings=None):
    """Yield ``(server, channel, stub)`` of an echo service, connected over ``link``."""
    async with (
        Server([service or Echo()], codec=RawCodec(), settings=settings) as server,
        anyio.create_task_group() as tasks,
    ):
        network = SlowNetwork(tasks, link)
        network.serve("far:1", server.serve_stream)
        connector = network.connector("far:1")
        async with Channel("far:1", codec=RawCodec(), settings=channel_settings, connector=connector) as channel:
            yield server, channel, EchoStub(channel)
        await network.close()


class _End(ByteStream):
    def __init__(self, link, side):
        self.peer = None
        self.incoming = deque()  # (time of arrival, segment); an empty segment is the FIN
        self.unread = 0
        self.reset_at = inf
        self.closed = False
        self.readable, self.writable = Signal(), Signal()
        self._link, self._side = link, side
        self._has_ended = False

    async def send(self, item):
        link, peer = self._link, self.peer
        size = min(max(1_460, int(link.rate * 0.002)), 65_536)
        await anyio.lowlevel.checkpoint()
        for start in range(0, len(item), size):
            while True:
                self._check()
                is_full = peer.unread > link.rate * (link.rtt + link.queue) + _RECEIVE_BUFFER
                due = inf if is_full else link.free_at[self._side] - link.queue
                if due <= anyio.current_time():
                    break
                await self._wait(self.writable, due)
            self._transmit(item[start : start + size])

    def _transmit(self, segment):
        link, peer, side = self._link, self.peer, self._side
        link.free_at[side] = max(link.free_at[side], anyio.current_time()) + len(segment) / link.rate
        link.carried[side] += len(segment)
        arrival = link.free_at[side] + link.rtt / 2
        if not peer.incoming:
            peer.readable.set()
        peer.incoming.append((arrival, segment))
        peer.unread += len(segment)
        if segment and peer.closed:
            self.reset(arrival)

    def reset(self, sent_at):
        """Receive a reset that the peer sends at ``sent_at``. It overtakes the data in the peer's queue."""
        self.reset_at = min(self.reset_at, sent_at + self._link.rtt / 2)
        self.readable.set()
        self.writable.set()

    async def receive(self, max_bytes=65_536):
        await anyio.lowlevel.checkpoint()
        while self.closed or self._next_arrival() > anyio.current_time():
            self._check()
            await self._wait(self.readable, self._next_arrival())
        data = bytearray()
        while len(data) < max_bytes and self._next_arrival() <= anyio.current_time() and self.incoming[0][1]:
            arrival, segment = self.incoming.popleft()
            room = max_bytes - len(data)
            data += segment[:room]
            if len(segment) > room:
                self.incoming.appendleft((arrival, segment[room:]))
        if not data:
            raise anyio.EndOfStream
        self.unread -= len(data)
        self.peer.writable.set()
        return bytes(data)

    def _next_arrival(self):
        arrival = self.incoming[0][0] if self.incoming else inf
        return arrival if arrival <= min(self.reset_at, self._link.silent_from) else inf

    def _reset_arrival(self):
        return self.reset_at if self.reset_at <= self._link.silent_from else inf

    def _check(self):
        if self.closed:
            raise anyio.ClosedResourceError
        if self._reset_arrival() <= anyio.current_time():
            raise anyio.BrokenResourceError

    async def _wait(self, signal, deadline):
        with anyio.CancelScope(deadline=min(deadline, self._reset_arrival())):
            await signal.wait()

    async def send_eof(self):
        if not self._has_ended:
            self._has_ended = True
            self._transmit(b"")

    async def aclose(self):
        await self.send_eof()
        if self.unread and not self.closed:
            self.peer.reset(max(self.incoming[0][0], anyio.current_time()))
        self.closed = True
        self.readable.set()
        self.writable.set()
