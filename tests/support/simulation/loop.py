"""An asyncio event loop for a simulated process, with a virtual clock and no sockets."""

from __future__ import annotations

import asyncio
import heapq
import math
import sys
from asyncio import events

__all__ = ["ProcessLoop"]


class _Task(asyncio.Task):
    """A task with a deterministic hash, because anyio cancels tasks in set order."""

    def __init__(self, loop, coroutine, **options):
        loop.tasks += 1
        self.number = loop.tasks
        super().__init__(coroutine, loop=loop, **options)

    def __hash__(self):
        return self.number


class ProcessLoop(asyncio.BaseEventLoop):
    """A non-blocking event loop. ``now`` is its clock, and :meth:`turn` runs one iteration.

    The two hottest methods omit asyncio's checks.
    """

    def __init__(self, now):
        super().__init__()
        self.now = now
        self.tasks = 0
        self._hooks = self._asyncgen_firstiter_hook, self._asyncgen_finalizer_hook
        self.set_task_factory(_Task)

    def time(self):
        return self.now

    def call_soon(self, callback, *args, context=None):
        handle = asyncio.Handle(callback, args, self, context)
        self._ready.append(handle)
        return handle

    call_soon_threadsafe = call_soon

    def is_running(self):
        """Whether one of its callbacks runs now."""
        return events._get_running_loop() is self

    @property
    def idle(self):
        """Whether no callback is ready."""
        return not self._ready

    def due(self):
        """Return when the first timer is due, by its own clock."""
        scheduled = self._scheduled
        while scheduled and scheduled[0]._cancelled:
            heapq.heappop(scheduled)._scheduled = False
        return scheduled[0]._when if scheduled else math.inf

    def __enter__(self):
        """Install this loop as the running loop."""
        events._set_running_loop(self)
        sys.set_asyncgen_hooks(*self._hooks)

    def __exit__(self, *_):
        events._set_running_loop(None)

    def turn(self):
        """Run what is ready, and what is due."""
        ready, scheduled = self._ready, self._scheduled
        while scheduled and (scheduled[0]._when <= self.now or scheduled[0]._cancelled):
            handle = heapq.heappop(scheduled)
            handle._scheduled = False
            ready.append(handle)
        for _ in range(len(ready)):
            handle = ready.popleft()
            if not handle._cancelled:
                handle._run()

    def _timer_handle_cancelled(self, handle):
        """Keep it until it is due: :meth:`due` and :meth:`turn` pass over it."""
