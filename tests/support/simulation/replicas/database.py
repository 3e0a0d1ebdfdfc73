"""The simulated database of the shared log, and a replica's connection to it."""

from __future__ import annotations

from functools import partial

import anyio

from orbit_net._transports.transactions.replicas.rounds import Rewound
from orbit_net.errors import StorageError
from support.simulation.replicas.model import Tables

_TIMEOUT = 2.0
_RETAINED = 1
"""Finished commits that each slot keeps, so that every run prunes."""


class Database:
    """While ``is_faulty``, a request may be lost, lose its response, or run long after its sender has given up."""

    def __init__(self, world):
        self.world = world
        self.tables = Tables(retained=_RETAINED)
        self.is_faulty = True
        self.is_down = False
        self.stuck = []
        """Rounds that arrive at the worst moment: when their slot, under any claim, is at their confirmed beat."""

    def run(self, work):
        result = self.tables.run(work, self.world.now)
        self.world.say("round", work.slot, work.beat, len(work.decided), result is not None)
        row = self.tables.slots.get(work.slot.log_id)
        for late in list(self.stuck):
            is_reused = late.slot.log_id == work.slot.log_id and late.slot != work.slot
            if is_reused and row is not None and row.beat == late.confirmed:
                self.stuck.remove(late)
                self.tables.run(late, self.world.now)
        return result


class Connection:
    """The ``SharedLog`` of one process."""

    def __init__(self, database, host):
        self._database = database
        self._host = host

    async def connect(self):
        await anyio.sleep(0.002)
        if self._database.is_down:
            raise StorageError("connection refused")

    async def claim(self):
        return await self._request(lambda: self._database.tables.claim(self._host.world.now))

    async def run(self, work):
        result = await self._request(partial(self._database.run, work), work)
        if result is None:
            await self._request(lambda: self._database.tables.check_fenced(work))
        return result

    async def aclose(self, last):
        if last is not None and self._host.up and not self._database.is_down:
            self._host.world.after(0.002, self._database.run, last)

    async def _request(self, transaction, work=None):
        """Run a transaction in the database's time, which goes on while this process is frozen or dead."""
        database, world, host = self._database, self._host.world, self._host
        fault = world.random.random() if database.is_faulty else 1.0
        loses_response = 0.04 <= fault < 0.08
        outcome, done, life = [], anyio.Event(), host.lives

        def execute():
            if database.is_down:
                return
            try:
                outcome.append(transaction())
            except Rewound as error:
                outcome.append(error)
            if host.lives == life and not loses_response:
                host.call(done.set)

        if fault < 0.02 and work is not None:
            world.after(world.random.uniform(_TIMEOUT, 8), database.run, work)
        elif fault < 0.04 and work is not None:
            database.stuck.append(work)
        else:
            world.after(world.random.choice([0.002] * 9 + [0.3]), execute)
        if fault < 0.08 and world.random.random() < 0.5:  # it freezes before it can repeat the request
            world.after(0, host.pause, world.random.uniform(6, 20))
        with anyio.move_on_after(_TIMEOUT):
            await done.wait()
        if not done.is_set():
            raise StorageError("timed out")
        if isinstance(outcome[0], Rewound):
            raise outcome[0]
        return outcome[0]
