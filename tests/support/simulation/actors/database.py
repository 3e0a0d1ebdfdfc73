"""The actors' simulated database, which never fails and rejects stale fencing tokens."""

from __future__ import annotations

import anyio

from support.simulation.violation import InvariantViolation

__all__ = ["Database"]


class Database:
    """Stores each actor's entries with a fencing token, and rejects writes with a lower one.

    A request in flight arrives even if its sender crashes.
    """

    def __init__(self, world, kept):
        self.rows = {}
        self.refused = 0
        self.slow = 0.1
        """The probability of a long delay."""
        self._world = world
        self._kept = kept  # called with what is written
        self._writers = {}  # the one activation that may write under a fence

    async def load(self, reference):
        """Return the entries of an actor."""
        return await self._ask(lambda: self.rows.get(reference, (0, ()))[1])

    async def save(self, reference, fence, entries, writer):
        """Replace an actor's entries; return whether the fencing token was accepted."""
        return await self._ask(lambda: self._save(reference, fence, entries, writer))

    async def _ask(self, act):
        world, host, answers = self._world, self._world.current, []
        life, answered = host.lives, anyio.Event()

        def arrive():
            answers.append(act())
            world.after(self._delay(), answer)

        def answer():
            if host.lives == life:
                host.call(answered.set)

        world.after(self._delay(), arrive)
        await answered.wait()
        return answers[0]

    def _delay(self):
        random = self._world.random
        return random.uniform(0.001, 0.01) if random.random() >= self.slow else random.uniform(0.1, 3.0)

    def _save(self, reference, fence, entries, writer):
        if self._writers.setdefault((reference, fence), writer) is not writer:
            self._world.broke(InvariantViolation(f"two activations of {reference} write under the fence {fence}"))
        if fence < self.rows.get(reference, (0, ()))[0]:
            self.refused += 1
            return False
        self.rows[reference] = fence, entries
        self._kept(reference, entries)
        return True
