"""One machine: its clocks, its disk, and the process that runs on it."""

from __future__ import annotations

import asyncio
import logging
import math
import warnings
from contextlib import suppress

from anyio._backends._asyncio import _task_states

from support.simulation.broken import Broken
from support.simulation.clock import Clock
from support.simulation.disk import VirtualDisk
from support.simulation.loop import ProcessLoop

__all__ = ["Host"]

_CLOSES = 50
"""How often a coroutine may wait on its way out: each time it is closed again."""

_EPSILON = 1e-9
"""Seconds by which a clock may be behind its timer for the rounding of the conversion."""
_RESTLESS = 20_000
"""Turns without a moment between them: something goes round in circles."""


class Host:
    """A machine called ``name``. ``lives`` counts the processes that it has had."""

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

    # --- life ------------------------------------------------------------------------------------

    @property
    def up(self):
        """Whether a process runs."""
        return self.loop is not None

    @property
    def now(self):
        """When it is for the process: later than in the world while it is held up in the middle of a turn."""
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
        """Call something in the next turn of the process, as an arriving packet does; no effect while there is none."""
        if self.loop is not None:
            self.loop.call_soon(callback, *arguments)
            self._wake(self.world.now)

    def kill(self):
        """End the process at once. What it has written stays, synced or not; its streams are closed by the machine."""
        if self.up:
            self.world.network.hang_up(self)
            self._end()

    def crash(self):
        """Take the power away: of what was not synced anything may be gone, and nobody is told."""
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
        """Throw the tasks away, in the same order each time. What they do and say on their way out reaches nobody."""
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
        """Give the process no processor for a while; its clocks go on, and what arrives waits for it."""
        self._held = max(self._held, self.world.now + seconds)
        self._plan()

    def stood_still_since(self, when):
        """Whether the process got no processor at some time after ``when``, by the world's clock."""
        return self._held > when

    def spend(self, seconds):
        """Let time pass inside the turn that runs now: for whatever blocks the event loop."""
        self._held = self.now + seconds
        if self.loop is not None:
            self.loop.now = self.clock.read(self._held)

    def _plan(self):
        """Have the next turn when there is something to do."""
        loop = self.loop
        if loop is not None:
            self._wake(self.world.now if not loop.idle else self.clock.reaches(loop.due()))

    def _wake(self, when):
        when = max(when, self._held)
        if when < self._due:
            self._due = when
            self.world.at(when, self._run, when)

    def _run(self, planned):
        """Take turns until there is nothing to do now."""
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
                world.broke(Broken(f"{self.name} does not come to rest"))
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
