"""The discrete-event scheduler of the simulation, with its hosts and network."""

from __future__ import annotations

import heapq
import math
from collections import deque
from contextlib import contextmanager
from random import Random

from support.simulation.environment import environment
from support.simulation.host import Host
from support.simulation.network import Network

__all__ = ["World"]


class World:
    """A deterministic event queue with one seeded ``random``. As a context manager, it kills all processes on exit.

    ``now`` is in seconds. ``turns`` counts the iterations of all event loops. ``watch`` is called with a host after
    each of its iterations, and may raise :class:`InvariantViolation`. ``trace`` collects events for failure reports.
    """

    def __init__(self, seed, *, watch=None, memory=400):
        self.seed = seed
        self.random = Random(seed)
        self.now = 0.0
        self.turns = 0
        self.hosts = {}
        self.network = Network(self)
        self.current = None
        """The host whose process runs now."""
        self.watch = watch
        self.trace = deque(maxlen=memory)
        self._events = []
        self._order = 0
        self._broken = None

    def host(self, name, **options):
        """Add a machine."""
        host = self.hosts[name] = Host(self, name, **options)
        return host

    def at(self, when, action, *arguments):
        """Schedule ``action`` at a time. Simultaneous actions run in FIFO order."""
        self._order += 1
        heapq.heappush(self._events, (when, self._order, action, arguments))

    def after(self, delay, action, *arguments):
        """Call ``action`` in ``delay`` seconds."""
        self.at(self.now + delay, action, *arguments)

    def say(self, text, *details):
        """Add a line to the trace. ``details`` are formatted lazily with repr."""
        self.trace.append((self.now, text, details))

    def broke(self, error):
        """Fail the run with ``error``. For checks whose caller would swallow an exception."""
        if self._broken is None:
            self._broken = error

    @contextmanager
    def deaf(self):
        """Ignore failures during the block, for the cleanup of a killed process."""
        broken = self._broken
        yield
        self._broken = broken

    def run(self, until=math.inf, *, turns=math.inf, when=None):
        """Run until the time ``until``, for ``turns`` iterations, or until ``when()`` holds.

        Raises the error passed to :meth:`broke`.
        """
        last = self.turns + turns
        events = self._events
        with environment(self):
            while events and events[0][0] <= until and self.turns < last and not (when and when()):
                self.now, _, action, arguments = heapq.heappop(events)
                action(*arguments)
                if self._broken is not None:
                    raise self._broken
        if until < math.inf and (not events or events[0][0] > until):
            self.now = until

    def __enter__(self):
        return self

    def __exit__(self, *_):
        """End every process."""
        with environment(self):
            for host in self.hosts.values():
                host.crash()

    def story(self, last=60):
        """Return the end of the trace as text."""
        return "\n".join(
            f"{when:10.4f} {text} {' '.join(map(repr, details))}".rstrip()
            for when, text, details in list(self.trace)[-last:]
        )

    def __repr__(self):
        return f"<World {self.seed} at {self.now:.3f} s, {len(self.hosts)} hosts, {self.turns} turns>"
