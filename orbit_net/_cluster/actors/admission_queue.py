"""Who waits for room in a link, first come, first served."""

from __future__ import annotations

from collections import OrderedDict
from typing import TYPE_CHECKING

import anyio

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._base.aio.backend import Wakeup
    from orbit_net._cluster.actors.pending_invocation import AwaitedInvocation


class AdmissionQueue:
    """Questions that wait until ``has_room`` says yes to their size; a large one at the front is not overtaken."""

    __slots__ = ("_dissolved", "_has_room", "waiting")

    def __init__(self, has_room: Callable[[int], bool]) -> None:
        self._has_room = has_room
        self._dissolved = False
        self.waiting: OrderedDict[Wakeup, None] = OrderedDict()
        """The events of those who wait; empty most of the time, and then there is nothing to do."""

    async def wait(self, pending: AwaitedInvocation) -> None:
        """Wait until there is room for ``pending``, its time is up, or the queue is dissolved."""
        event = pending.event
        self.waiting[event] = None
        while True:
            try:
                await event.wait()
            finally:
                self.waiting.pop(event, None)
            if pending.over or self._dissolved:
                return
            # The event was its turn. A new one is needed, for either the next turn or the answer; the question keeps
            # its place at the front while there is no room for its size.
            event = pending.event = anyio.Event()
            if self._has_room(pending.size):
                return
            self.waiting[event] = None
            self.waiting.move_to_end(event, last=False)

    def advance(self) -> None:
        """Have the first see whether there is room."""
        # For nothing in particular: whoever is woken asks for its own size.
        if self.waiting and self._has_room(0):
            event, _ = self.waiting.popitem(last=False)
            event.set()

    def dissolve(self) -> None:
        """Let everybody go. Does not wait."""
        self._dissolved = True
        while self.waiting:
            self.waiting.popitem(last=False)[0].set()
