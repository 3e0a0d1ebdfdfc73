"""A state store behind a slow and unreliable network."""

from __future__ import annotations

import anyio

from orbit_net._actors.state.store import CommitFailed, CommitUnknown
from orbit_net._orbit_node.stores.memory import MemoryStore
from orbit_net.errors import StorageError

__all__ = ["RemoteStore"]

_TIMEOUT = 2.0


class RemoteStore:
    """A request arrives whatever becomes of its sender, possibly long after the sender's timeout or lease has ended.

    ``slow`` is the probability of a long delay. ``committed`` is called with the writes of each successful commit.
    The next commit of an actor in ``late`` arrives shortly after its sender's timeout.
    """

    def __init__(self, world, committed):
        self.memory = MemoryStore()
        self.slow = 0.03
        self.late = set()
        self.down_until = 0.0
        self.rejected = 0
        self._world = world
        self._committed = committed

    async def load(self, actor):
        return await self._request(lambda: self.memory.records.get(actor), StorageError, StorageError)

    async def commit(self, writes):
        """Commit, or fail in one of the ways that the protocol allows."""
        delay = _TIMEOUT + 0.5 if writes[0].actor in self.late else None
        self.late.discard(writes[0].actor)
        return await self._request(lambda: self._apply(writes), CommitFailed, CommitUnknown, delay)

    async def due(self, until, *, after=None, limit):
        """Return entries of the reminder index."""
        await self._request(lambda: None, StorageError, StorageError)
        return await self.memory.due(until, after=after, limit=limit)

    async def scan(self, *, after="", limit):
        """Return records in order."""
        await self._request(lambda: None, StorageError, StorageError)
        return await self.memory.scan(after=after, limit=limit)

    def _apply(self, writes):
        try:
            versions = self.memory.apply(writes)
        except CommitFailed as error:
            self.rejected += 1
            return error
        self._committed(writes)
        return versions

    async def _request(self, act, refused, timed_out, delay=None):
        world, host, responses = self._world, self._world.current, []
        life, responded = host.lives, anyio.Event()

        def arrive():
            responses.append(refused("the store is down") if world.now < self.down_until else act())
            world.after(self._delay(), respond)

        def respond():
            if host.lives == life:
                host.call(responded.set)

        world.after(delay or self._delay(), arrive)
        with anyio.move_on_after(_TIMEOUT):
            await responded.wait()
        if not responded.is_set():
            raise timed_out("the store timed out")
        if isinstance(responses[0], Exception):
            raise responses[0]
        return responses[0]

    def _delay(self):
        random = self._world.random
        return random.uniform(0.001, 0.005) if random.random() >= self.slow else random.choice([0.3, 1, 2.5, 6])
