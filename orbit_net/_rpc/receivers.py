"""Hands a client or server call over from a receiver that was cancelled to the next one.

A cancellation is only a request. The task learns of it when it next runs, and until then it looks like any other
receiver::

    reader.cancel()
    reply = await call.recv_message()

The request may not even have reached that task yet: ``asyncio.wait_for`` and task groups forward it to their tasks one
pass of the event loop later. So no task's state tells whether a receive is about to end. Instead, a receive that finds
another in progress yields to the event loop for a few passes, in which a cancelled one ends. One that stays is live.

Meanwhile, the earlier receive must not return a message, since its caller may be gone. It *holds* the message, at a
point where it can be cancelled. If it is, the call keeps the message for the next receive.

A hook may delay a cancellation for any time, as ``anyio.to_thread.run_sync`` does. So the passes start after the hooks.
"""

from __future__ import annotations

from contextvars import ContextVar
from typing import TYPE_CHECKING, Final, TypeVar

import anyio
import anyio.lowlevel

from orbit_net._base.aio.tasks import Signal
from orbit_net.errors import LocalProtocolError

if TYPE_CHECKING:
    from collections.abc import Awaitable

Result = TypeVar("Result")

_PASSES: Final = 16
"""Passes of the event loop in which a cancellation must arrive. It takes two, and one more for each nested task."""
_hooks_of: Final[ContextVar[Receivers | None]] = ContextVar("orbit_net_receive_hooks", default=None)
"""The call whose receive hooks are running in this task, or in the one that has started it."""


class Receivers:
    """The receives in progress on one call.

    Hot path: a receive counts itself in ``active``, and sets ``changed`` when it ends, without calling a method.

    Attributes:
        active: The number of receives in progress.
        waiting: The number of tasks in :meth:`take_over`.
        in_hooks: The number of receives that are running the program's hooks.
        changed: Present once a task has waited in :meth:`wait`.
    """

    # Class-level defaults: a constructor would add a function call to every RPC.
    active = 0
    waiting = 0
    changed: Signal | None = None
    _is_holding = False
    in_hooks = 0

    async def take_over(self, *, has_message: bool) -> None:
        """Let a cancelled receive end, before another starts. ``has_message`` means that the new one need not wait.

        Raises :class:`LocalProtocolError` if both wanted the same message. If the live one is still waiting for it,
        this returns, and the stream raises that error.
        """
        if self.in_hooks and _hooks_of.get() is self:  # a hook receives a message of its own
            return
        self.waiting += 1
        try:
            for _ in range(_PASSES):
                while self.in_hooks:
                    has_message = True  # the other receive has its own
                    await self.wait()
                if not self.active:
                    return
                await anyio.lowlevel.checkpoint()
        finally:
            self.waiting -= 1
            self.notify()
        if self._is_holding and not has_message:
            raise LocalProtocolError("another task is already receiving from this call")

    async def hold(self) -> None:
        """Delay a receive that has its message, until the tasks in :meth:`take_over` have found it to be live."""
        self._is_holding = True
        try:
            for _ in range(_PASSES + 2):  # on trio, the order of tasks within a pass varies
                await anyio.lowlevel.checkpoint()
        finally:
            self._is_holding = False

    async def run_hooks(self, hooks: Awaitable[Result]) -> Result:
        """Await the program's hooks for a receive."""
        before = _hooks_of.get()
        _hooks_of.set(self)
        self.in_hooks += 1
        if self.changed is not None:
            self.changed.set()
        try:
            return await hooks
        finally:
            self.in_hooks -= 1
            _hooks_of.set(before)
            if self.changed is not None:
                self.changed.set()

    async def wait(self) -> None:
        """Wait until a receive or its hooks end, or for :meth:`notify`. Check the condition again afterwards."""
        if self.changed is None:
            self.changed = Signal()
        await self.changed.wait()

    def notify(self) -> None:
        """Wake the tasks in :meth:`wait`."""
        if self.changed is not None:
            self.changed.set()
