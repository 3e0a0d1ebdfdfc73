"""A simulated host's monotonic and wall clocks, with offset and drift."""

from __future__ import annotations

__all__ = ["Clock"]


class Clock:
    """A monotonic clock that starts at ``offset`` and runs at ``rate`` times simulation time.

    The wall clock follows it, and :meth:`step_wall` makes it jump.
    """

    def __init__(self, offset=0.0, rate=1.0, wall=1_700_000_000.0):
        self.rate = rate
        self._world = 0.0  # since when the rate is what it is
        self._local = offset
        self._ahead = wall - offset

    def read(self, now):
        """Convert simulation time to this host's monotonic time."""
        return self._local + (now - self._world) * self.rate

    def reaches(self, time):
        """Convert this host's monotonic time to simulation time."""
        return self._world + (time - self._local) / self.rate

    def drift(self, now, rate):
        """Run faster or slower from now on."""
        self._local, self._world, self.rate = self.read(now), now, rate

    def wall(self, time):
        """Return the wall clock's time when the monotonic clock shows ``time``."""
        return time + self._ahead

    def step_wall(self, seconds):
        """Set the wall clock forward, or back."""
        self._ahead += seconds
