"""Backpressure on the tasks that send on one call, for clients and servers."""

from __future__ import annotations

from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

import anyio

if TYPE_CHECKING:
    from collections.abc import AsyncIterator


class Senders:
    """The FIFO queue of a call's senders. A call creates it when its stream's send queue is first full.

    A sender waits for room *before* it queues its message, so a send that is cancelled has sent nothing. ``full`` means
    that the last message filled the stream's queue. ``waiting`` counts the senders that have or await the turn.
    """

    __slots__ = ("_lock", "full", "waiting")

    def __init__(self) -> None:
        self.full = False
        self.waiting = 0
        self._lock = anyio.Lock(fast_acquire=True)

    @property
    def blocked(self) -> bool:
        """Whether a sender must take its :meth:`turn`, and wait for room in it."""
        return self.full or self.waiting > 0

    @asynccontextmanager
    async def turn(self) -> AsyncIterator[None]:
        """Wait for the earlier senders, and hold up the later ones during the block."""
        self.waiting += 1
        try:
            async with self._lock:
                yield
        finally:
            self.waiting -= 1
