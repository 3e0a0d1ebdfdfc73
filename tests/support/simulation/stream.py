"""Simulated TCP streams: reliable and ordered, but subject to delays, stalls and resets."""

from __future__ import annotations

from collections import deque

import anyio
from anyio.abc import ByteStream

from orbit_net._base.aio.tasks import Signal

__all__ = ["VirtualStream"]

_WINDOW = 65_536
"""Bytes that may be on their way, or wait for the peer to read them."""
_END = b""


class VirtualStream(ByteStream):
    """One end of a connection, owned by a process on ``host``; :meth:`join` connects it to the other.

    It retransmits with backoff, and resets after the network's ``patience`` attempts.
    """

    def __init__(self, network, host):
        self.host = host
        self.is_client = False
        """Whether a call of ``connect`` has returned it. One that is cancelled leaves it without an owner."""
        self.peer = None
        self._life = host.lives
        self._network = network
        self._world = network.world
        self._way = deque()  # (when it may arrive, bytes)
        self._tries = 0
        self._unread = 0  # bytes that the peer has not read
        self._arrived = deque()
        self._closed = False
        self._broken = False
        self._changed = Signal()

    def join(self, peer):
        self.peer, peer.peer = peer, self

    @property
    def alive(self):
        """Whether the process that it belongs to still runs."""
        return self.host.up and self.host.lives == self._life

    @property
    def is_half_open(self):
        """Whether its process still takes it for open, although the peer's process has ended."""
        return self.alive and not self.peer.alive and not self._closed and not self._broken

    # --- what a process does with it -------------------------------------------------------------

    async def send(self, item):
        """Send data, waiting for buffer space first."""
        await anyio.lowlevel.checkpoint()
        while self._unread >= _WINDOW and not self._broken and not self._closed:
            await self._changed.wait()
        self._check()
        self._unread += len(item)
        self._post(bytes(item))

    async def receive(self, max_bytes=65_536):
        """Receive what has arrived, or wait for it."""
        await anyio.lowlevel.checkpoint()
        while not self._arrived:
            self._check()
            await self._changed.wait()
        data = self._arrived[0]
        if data is _END:
            raise anyio.EndOfStream
        self._arrived.popleft()
        if len(data) > max_bytes:
            self._arrived.appendleft(data[max_bytes:])
            data = data[:max_bytes]
        self._world.after(self._network.delay(), self.peer.on_read, len(data))
        return data

    async def send_eof(self):
        """End this direction."""
        self._check()
        self._post(_END)

    async def aclose(self):
        """Close both directions: the peer reads the end after what was sent."""
        if not self._closed and not self._broken:
            self._post(_END)
        self._closed = True
        self._changed.set()
        await anyio.lowlevel.checkpoint()

    def _check(self):
        if self._closed:
            raise anyio.ClosedResourceError
        if self._broken:
            raise anyio.BrokenResourceError

    # --- what happens to it ----------------------------------------------------------------------

    def on_read(self, size):
        """Release buffer space after the peer has read."""
        self._unread -= size
        self.host.call(self._changed.set)

    def reset(self):
        """Reset the connection. Data already received stays readable."""
        self._way.clear()
        self._broken = True
        self.host.call(self._changed.set)

    def hang_up(self):
        """Notify the peer that the process has exited while its host is still up."""
        if not self._closed and not self._broken:
            self._post(_END)
            self._closed = True

    def _post(self, data):
        """Queue an item for in-order delivery, unless the process has terminated."""
        if not self.alive:
            return
        when = self.host.now + self._network.delay()
        if self._way:
            self._way.append((max(when, self._way[-1][0]), data))
            return
        self._way.append((when, data))
        self._world.at(when, self._carry)

    def _carry(self):
        """Deliver the items that are due, or schedule a retransmission."""
        peer, way = self.peer, self._way
        while way and way[0][0] <= self._world.now:
            if not self._network.passes(self.host, peer.host):
                self._tries += 1
                if self._tries > self._network.patience or not self.host.powered:
                    self.reset()
                else:
                    self._world.after(min(0.2 * 2**self._tries, 10.0), self._carry)
                return
            self._tries = 0
            if not peer.alive or peer._broken or (peer._closed and way[0][1] is not _END):
                self._world.after(self._network.delay(), self.reset)
                way.clear()
                return
            peer._take(way.popleft()[1])
        if way:
            self._world.at(way[0][0], self._carry)

    def _take(self, data):
        self._arrived.append(data)
        self.host.call(self._changed.set)

    def __repr__(self):
        state = "broken" if self._broken else "closed" if self._closed else "open"
        return f"<VirtualStream {self.host.name} to {self.peer and self.peer.host.name}, {state}>"
