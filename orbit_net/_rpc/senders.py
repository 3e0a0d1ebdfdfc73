"""Backpressure for a client or server call: makes sending tasks wait while the stream's send buffer is full."""

from __future__ import annotations

from collections import deque
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any

import anyio
import anyio.lowlevel

if TYPE_CHECKING:
    from collections.abc import AsyncIterator


class Senders:
    """The FIFO queue of a call's senders. A call creates it when its stream's send queue is first full.

    A sender waits for room *before* it queues its message, so a send that is cancelled has sent nothing. ``full`` means
    that the last message filled the stream's queue. ``waiting`` has an event for each sender that has or awaits the
    turn.
    """

    __slots__ = ("_holder", "full", "waiting")

    def __init__(self) -> None:
        self.full = False
        self.waiting: deque[Any] = deque()
        self._holder: int | None = None

    @property
    def blocked(self) -> bool:
        """Whether a sender must take its :meth:`turn`, and wait for room in it."""
        return self.full or bool(self.waiting)

    @asynccontextmanager
    async def turn(self) -> AsyncIterator[None]:
        """Wait for the earlier senders, and hold up the later ones during the block."""
        await anyio.lowlevel.checkpoint_if_cancelled()
        task = anyio.get_current_task().id
        if task == self._holder:  # a hook sends a message of its own
            yield
            return
        self.waiting.append(called := anyio.Event())
        try:
            if self.waiting[0] is not called:
                await called.wait()
            self._holder = task
            yield
        finally:
            if self._holder == task:
                self._holder = None
            self.waiting.remove(called)
            self.advance()

    def advance(self) -> None:
        """Give the turn to the first sender, unless it has it."""
        if self.waiting:
            self.waiting[0].set()
