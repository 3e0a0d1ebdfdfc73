"""The simulated actor, which stores a list of numbers in the database."""

from __future__ import annotations

import anyio

from orbit_net.actors import idempotent
from orbit_net.errors import InvocationFailed, OrbitError

__all__ = ["BEYOND", "ELSEWHERE", "Account"]

ELSEWHERE = "this account lives elsewhere by now"
BEYOND = "the next one failed"
"""The reasons for which this actor refuses."""


class Account:
    """An actor hosted on ``member``. Each method takes the ``number`` of a client operation."""

    def __init__(self, member, reference):
        self.reference = reference
        self.entries = ()
        self._member = member
        self._ledger = member.cluster.ledger
        self._database = member.cluster.database

    async def on_activate(self):
        with self._ledger.hook(self, self._member, begins=True):
            self.entries = await self._database.load(self.reference)

    async def on_deactivate(self):
        with self._ledger.hook(self, self._member, begins=False):
            await self._save(self.entries)

    async def write(self, number, seconds):
        with self._ledger.turn(self, self._member, number):
            await anyio.sleep(seconds)
            await self._save((*self.entries, number))
            return len(self.entries)

    @idempotent
    async def put(self, number, seconds):
        """Add the number, unless it is there."""
        with self._ledger.turn(self, self._member, number, again=True):
            await anyio.sleep(seconds)
            if number not in self.entries:
                await self._save((*self.entries, number))
            return self.entries.index(number) + 1

    @idempotent
    async def read(self, number):
        with self._ledger.turn(self, self._member, number, again=True):
            return self.entries

    async def walk(self, number, path):
        """Invoke the first of the path with the rest of it."""
        with self._ledger.turn(self, self._member, number):
            if not path:
                return "end"
            try:
                return await self._member.node.ref("Account", path[0]).invoke("walk", f"{number}'", path[1:])
            except OrbitError as error:
                raise InvocationFailed(f"{BEYOND}: {error}") from error

    async def _save(self, entries):
        if not await self._database.save(self.reference, self._ledger.fence_of(self), entries, self):
            raise InvocationFailed(ELSEWHERE)
        self.entries = entries
