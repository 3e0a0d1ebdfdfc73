"""Gives the leader's evaluations a task of their own, which a method that waits cannot take from Raft.

A coroutine that suspends has already registered its task with a lock, a timer or a socket. So neither ``close()`` nor
``throw()`` is safe. The worker stays with it instead: it ends the evaluation, leaves the queue to another task, cancels
itself, and only then really suspends. No task is reused, because a method can also damage one without waiting.

It sees a suspension, and not an ``await``: a free ``asyncio.Lock`` passes. It cannot undo what came before, such as
sent bytes, and it cannot stop a method that blocks.
"""

from __future__ import annotations

import types
from collections import deque
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import anyio

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Generator
    from contextvars import Context

    from orbit_net._base.aio.tasks import TaskOwner

_FREE_STEPS: Final = 20
"""Steps of an abandoned method without a pause: enough for an ordinary cleanup."""
_PAUSE: Final = 0.05
"""Seconds before each later step. One that ignores its cancellations would otherwise spin."""


class _Abandoned(NamedTuple):
    context: Context
    coroutine: Coroutine[Any, Any, Any]
    trap: object


class Worker:
    """Runs evaluations in the order of their arrival, in tasks of ``tasks``."""

    def __init__(self, tasks: TaskOwner) -> None:
        self._tasks = tasks
        self._queue: deque[Callable[[], None]] = deque()
        self._is_started = False
        self._abandoned: _Abandoned | None = None

    @property
    def is_spent(self) -> bool:
        """Whether the current task must run no further method."""
        return self._abandoned is not None

    def abandon(self, context: Context, coroutine: Coroutine[Any, Any, Any], trap: object) -> None:
        """Take a method that has yielded ``trap`` to the event loop."""
        self._abandoned = _Abandoned(context, coroutine, trap)

    def run_soon(self, evaluation: Callable[[], None]) -> None:
        """Queue an evaluation, which must not raise."""
        self._queue.append(evaluation)
        self._start()

    def _start(self) -> None:
        if self._queue and not self._is_started and self._tasks.running:
            self._is_started = True
            self._tasks.context.copy().run(self._tasks.start_soon, self._work)

    async def _work(self) -> None:
        with suppress(RuntimeError), anyio.CancelScope() as scope:  # raised if a method has left a scope open
            for _ in range(len(self._queue)):
                if not self.is_spent:
                    self._queue.popleft()()
            abandoned = self._abandoned
            self._abandoned = None
            self._is_started = False
            self._start()
            if abandoned is not None:
                scope.cancel()
                await _see_out(*abandoned)


@types.coroutine
def _see_out(context: Context, coroutine: Coroutine[Any, Any, Any], trap: object) -> Generator[Any, Any, None]:
    """Go on with a suspended coroutine until it ends, and discard its outcome."""
    steps = 0
    while True:
        resume: Callable[[Any], Any] = coroutine.send
        try:
            value = yield trap
        except GeneratorExit:
            raise
        except BaseException as error:  # noqa: BLE001 - it is the coroutine's
            resume = coroutine.throw
            value = error
        steps += 1
        if steps > _FREE_STEPS:
            yield from _pause().__await__()
        try:
            trap = context.run(resume, value)
        except KeyboardInterrupt:
            raise
        except BaseException:  # noqa: BLE001 - its call has already failed
            return


async def _pause() -> None:
    with anyio.CancelScope(shield=True):
        await anyio.sleep(_PAUSE)
