"""The one machine of a run whose wall clock steps. If several were ahead, that would look like a long stop."""

from __future__ import annotations

__all__ = ["WrongClock"]

_STEPS = (5, 3_600, 172_800, 31_536_000)
"""Seconds: beyond a short key, beyond the default time of a key, and a year."""


class WrongClock:
    """The clock of ``member``, which is chosen at the first step. ``steps`` counts them."""

    def __init__(self, world):
        self._world = world
        self._random = world.random
        self._error = 0
        self.member = None
        self.steps = 0

    def start_behind(self, candidates):
        """Set the clock of one of the ``candidates`` far back, before the group is founded."""
        self.member = self._random.choice(candidates)
        self._move(-_STEPS[-1])

    def step(self, candidates):
        """Set the clock forward or back. The first time, it is that of one of the ``candidates``."""
        self.member = self.member or self._random.choice(candidates)
        self._move(self._random.choice([-1, 1]) * self._random.choice(_STEPS))

    def run_ahead(self):
        """Set the clock far forward, if it has been wrong in this run."""
        if self.member is not None:
            self._move(_STEPS[-1])

    def correct(self):
        """Set the clock to the right time."""
        if self._error:
            self._move(-self._error)

    def _move(self, seconds):
        self._world.say(f"the wall clock of {self.member.name} steps by {seconds} s")
        self.member.host.clock.step_wall(seconds)
        self._error += seconds
        self.steps += 1
