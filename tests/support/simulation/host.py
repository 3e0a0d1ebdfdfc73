"""A simulated host with its clocks, disk and process."""

from __future__ import annotations

import asyncio
import logging
import math
import warnings
from contextlib import suppress

from anyio._backends._asyncio import _task_states

from support.simulation.clock import Clock
from support.simulation.disk import VirtualDisk
from support.simulation.loop import ProcessLoop
from support.simulation.violation import InvariantViolation

__all__ = ["Host"]

_CLOSES = 50
"""How often a coroutine may wait on its way out: each time it is closed again."""

_EPSILON = 1e-9
"""Seconds by which a clock may be behind its timer for the rounding of the conversion."""
_RESTLESS = 20_000
"""Turns without a moment between them: something goes round in circles."""


class Host:
    """A simulated machine. ``lives`` counts its process starts."""

    def __init__(self, world, name, *, clock=None):
        self.world = world
        self.name = name
        self.clock = clock or Clock()
        self.disk = VirtualDisk(self)
        self.loop = None
        self.lives = 0
        self.powered = True
        self.ended = 0.0
        """When the last process ended."""
        self._held = 0.0  # until then the process gets no processor
        self._due = math.inf  # when its next turn is planned

    # --- lifecycle -------------------------------------------------------------------------------

    @property
    def up(self):
        """Whether a process runs."""
        return self.loop is not None

    @property
    def now(self):
        """The process's current time, which is ahead of simulation time while it blocks its loop."""
        return max(self.world.now, self._held)

    def boot(self, main, *arguments):
        """Start a process that runs ``main(*arguments)``; a coroutine function."""
        if self.loop is not None:
            raise ValueError(f"{self.name} is up")
        self.lives += 1
        self.powered = True
        self._held = self.world.now
        self.loop = ProcessLoop(self.clock.read(self.world.now))
        self.spawn(main, *arguments)

    def spawn(self, task, *arguments):
        """Run one more task in the process. What it raises ends the run."""
        self.call(self._create, task, arguments)

    def _create(self, task, arguments):
        self.loop.create_task(task(*arguments)).add_done_callback(self._ended)

    def _ended(self, task):
        if not task.cancelled() and task.exception() is not None:
            self.world.broke(task.exception())

    def call(self, callback, *arguments):
        """Schedule a callback for the next loop iteration. Does nothing if the process is down."""
        if self.loop is not None:
            self.loop.call_soon(callback, *arguments)
            self._wake(self.world.now)

    def kill(self):
        """Kill the process. Unsynced writes survive, and the host closes its streams."""
        if self.up:
            self.world.network.hang_up(self)
            self._end()

    def crash(self):
        """Simulate a power failure. Unsynced writes may be lost, and peers are not notified."""
        self.powered = False
        self._end()
        self.disk.lose_power()

    def _end(self):
        loop, self.loop = self.loop, None
        if loop is not None:
            self._due = math.inf
            self.ended = self.world.now
            self.disk.release()
            with self.world.deaf():
                self._dispose(loop)

    @staticmethod
    def _dispose(loop):
        """Destroy the tasks in a deterministic order, suppressing the effects of their cleanup."""
        level = logging.root.manager.disable
        logging.disable()  # unlike an assignment, this clears the levels that loggers have cached
        for generator in list(loop._asyncgens):  # what closes the task that waits for one does not close what it awaits
            with suppress(BaseException):
                generator.ag_await.close()
        for task in _tasks_of(loop):
            task._log_destroy_pending = False
            _task_states.pop(task, None)  # its scope holds the task, so it would stay for ever
            with warnings.catch_warnings():  # that it was never awaited, if it had not begun
                warnings.simplefilter("ignore", RuntimeWarning)
                for _ in range(_CLOSES):
                    with suppress(BaseException):
                        task.get_coro().close()
                        break
        logging.disable(level)
        loop.close()

    # --- time ------------------------------------------------------------------------------------

    def pause(self, seconds):
        """Suspend the process. Its clocks keep running and incoming data is queued."""
        self._held = max(self._held, self.world.now + seconds)
        self._plan()

    def paused_since(self, when):
        """Return whether the process was paused after the simulation time ``when``."""
        return self._held > when

    def spend(self, seconds):
        """Advance time within the current iteration, to model a blocking call."""
        self._held = self.now + seconds
        if self.loop is not None:
            self.loop.now = self.clock.read(self._held)

    def _plan(self):
        """Schedule the next loop iteration."""
        loop = self.loop
        if loop is not None:
            self._wake(self.world.now if not loop.idle else self.clock.reaches(loop.due()))

    def _wake(self, when):
        when = max(when, self._held)
        if when < self._due:
            self._due = when
            self.world.at(when, self._run, when)

    def _run(self, planned):
        """Run loop iterations until the process is idle."""
        if planned != self._due:
            return
        self._due = math.inf
        world, loop = self.world, self.loop
        if world.now < self._held:  # it was paused meanwhile
            self._plan()
            return
        world.current = self
        loop.now = max(loop.now, self.clock.read(world.now) + _EPSILON)
        with loop:
            for _ in range(_RESTLESS):
                world.turns += 1
                loop.turn()
                if world.watch is not None:
                    world.watch(self)
                if self._held > world.now or (loop.idle and loop.due() > loop.now):
                    break
            else:
                world.broke(InvariantViolation(f"{self.name} never becomes idle"))
        world.current = None
        self._plan()

    def __repr__(self):
        return f"<Host {self.name}, {'up' if self.up else 'down'}, life {self.lives}>"


def _tasks_of(loop):
    """Yield the tasks of a loop in a fixed order, and then those that were started meanwhile."""
    seen = set()
    while tasks := sorted(asyncio.all_tasks(loop) - seen, key=hash):
        seen.update(tasks)
        yield from tasks
