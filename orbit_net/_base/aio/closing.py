"""The rule that a close or a drain never waits for its own caller.

Closing a resource, such as a server or a node, waits for the resource's *work*: its tasks, calls and actor turns.
Suppose that the handler of a Shutdown RPC closes its own server. The close would wait for the handler, and the handler
for the close. To avoid this deadlock, the close runs in a task of its own, and a caller that is part of the work does
not wait for the close to finish.

A harder case is a handler that starts another task, a *descendant*, which then calls close. If the handler awaits the
descendant, as with ``asyncio.gather``, each waits for the other. If it does not, the descendant can safely wait for the
close. The library can see which handler has started a task, but not whether the handler awaits it.

So a descendant waits for the close, as an unrelated task would. Closing a server cancels its handlers, which normally
ends that wait immediately. A deadlock remains if the work is not cancelled, as in a drain, or is shielded. A time limit
then ends it:

- Draining a server or an ``OrbitNode`` has its own timeout, and so does any close with a grace period. The deadlock
  ends at that timeout.
- A descendant that closes or drains an ``ActorServer`` or an ``ActorNode`` stops waiting after 30 s, and logs a
  warning.
- In all other cases, the descendant stops waiting after 10 s (``Caller.grace``), and logs the same warning.
"""

from __future__ import annotations

import logging
from contextvars import Context, ContextVar
from typing import TYPE_CHECKING, ClassVar, Final, NamedTuple

import anyio

from orbit_net._base.aio.backend import current_backend
from orbit_net._base.aio.failing_loops import keeping_failures

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

_log: Final = logging.getLogger("orbit_net.containment")

working_task: Final[ContextVar[int | None]] = ContextVar("orbit_net_working_task", default=None)
"""The ID of the task that does the work, for work that runs in no task of a ``TaskOwner``."""
waiting_thread: Final[ContextVar[int | None]] = ContextVar("orbit_net_waiting_thread", default=None)
"""The ID of the thread that waits for a close through a blocking API."""


class Caller(NamedTuple):
    """The piece of a resource's own work on whose behalf the current task runs.

    Attributes:
        is_running: Returns whether the work is still in progress.
        is_direct: Whether the current task is the one that does the work, and not a descendant.
        wait_for_others: Waits until the close depends on nothing but such callers.
        grace: Seconds after that until a descendant stops waiting for work that still runs. The default suits work
            that the close cancels. Infinite if the close has a grace period of its own.
    """

    is_running: Callable[[], bool]
    is_direct: bool
    wait_for_others: Callable[[], Awaitable[object]] | None = None
    grace: float = 10.0


async def wait_for_close(wait: Callable[[], Awaitable[object]], caller: Caller | None) -> None:
    """Await ``wait()``, which ends with a close, unless that close is waiting for ``caller``."""
    if caller is not None:
        if caller.wait_for_others is not None:
            await caller.wait_for_others()
        if caller.is_direct:
            return
        with anyio.move_on_after(caller.grace):
            await wait()
            return
        if caller.is_running():
            _log.warning(
                "stopped waiting for a close or drain after %g s: the handler or actor that started the waiting task "
                "is still running, and may be waiting for it; await the close directly instead",
                caller.grace,
            )
            return
    await wait()


async def run_close(close: Callable[[], Awaitable[object]], caller: Caller | None) -> None:
    """Await ``close()``. With a ``caller`` it runs in the background, and continues when the caller stops waiting."""
    if caller is None:
        with keeping_failures():
            await close()
    else:
        await wait_for_close(BackgroundClose(close).wait, caller)


class BackgroundClose:
    """Runs ``close()`` in a task that descends from no work. An error is logged unless :meth:`wait` raises it."""

    _all: ClassVar[set[BackgroundClose]] = set()
    """The unfinished ones, since asyncio keeps only weak references to tasks."""

    def __init__(self, close: Callable[[], Awaitable[object]]) -> None:
        spawn = current_backend().spawn
        self._ended = anyio.Event()
        self._awaited = False
        self._error: BaseException | None = None
        self._task = Context().run(spawn, self._run, close)

    async def _run(self, close: Callable[[], Awaitable[object]]) -> None:
        self._all.add(self)
        try:
            await close()
        except BaseException as error:
            if self._awaited and not isinstance(error, anyio.get_cancelled_exc_class()):
                self._error = error
            elif isinstance(error, Exception):
                _log.error("closing %r failed", getattr(close, "__self__", close), exc_info=True)
            else:
                raise
        finally:
            self._all.discard(self)
            self._ended.set()

    async def wait(self) -> None:
        """Wait until the close has ended, and raise its error."""
        self._awaited = True
        try:
            await self._ended.wait()
        finally:
            self._awaited = False
        if self._error is not None:
            raise self._error
