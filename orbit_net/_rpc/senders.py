"""Backpressure for a client or server call: makes sending tasks wait while the stream's send buffer is full."""

from __future__ import annotations

from collections import deque
from typing import Any

import anyio
import anyio.lowlevel

from orbit_net._base.aio.backend import current_backend


class Senders:
    """The FIFO queue of a call's senders. A call creates it when its stream's send queue is first full.

    A sender waits for room *before* it queues its message, so a send that is cancelled has sent nothing. ``full`` means
    that the last message filled the stream's queue. ``waiting`` has an entry for each sender that has or awaits the
    turn, and ``holder`` is the ID of the task that has it.
    """

    __slots__ = ("full", "holder", "waiting")

    def __init__(self) -> None:
        self.full = False
        self.waiting: deque[Any] = deque()
        self.holder: int | None = None

    @property
    def blocked(self) -> bool:
        """Whether a sender must take its :meth:`turn`, and wait for room in it."""
        return self.full or bool(self.waiting)

    def turn(self) -> _Turn:
        """Return a context manager that waits for the earlier senders, and holds up the later ones during its block."""
        return _Turn(self)

    def advance(self) -> None:
        """Give the turn to the first sender, unless it has it."""
        if self.waiting:
            self.waiting[0].set()


class _Turn:
    """One sender's entry in the queue. Each large message takes a turn, so an uncontended one creates no event."""

    __slots__ = ("_called", "_senders", "_task")

    def __init__(self, senders: Senders) -> None:
        self._senders = senders
        self._called: anyio.Event | None = None
        self._task: int | None = None

    def set(self) -> None:
        if self._called is not None:
            self._called.set()

    async def __aenter__(self) -> None:
        await anyio.lowlevel.checkpoint_if_cancelled()
        senders = self._senders
        task = id(current_backend().current_task())  # far cheaper than anyio.get_current_task()
        if task == senders.holder:  # a hook sends a message of its own
            return
        self._task = task
        senders.waiting.append(self)
        if senders.waiting[0] is not self:
            self._called = anyio.Event()
            try:
                await self._called.wait()
            except BaseException:
                self._leave()
                raise
        senders.holder = task

    async def __aexit__(self, *_: object) -> None:
        if self._task is not None:
            self._leave()

    def _leave(self) -> None:
        senders = self._senders
        if senders.holder == self._task:
            senders.holder = None
        senders.waiting.remove(self)
        senders.advance()
