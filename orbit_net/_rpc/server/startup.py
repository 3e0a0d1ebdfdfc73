"""SIGTERM during the start-up of a process that this package owns: ``orbit-net serve``, or a worker process.

The default action would skip the cleanup of the application's lifespan. So until the server watches signals itself,
SIGTERM stops the start-up by the mildest means that works:

1. The event loop interrupts the start-up at its ``await``. It does so only once, so the cleanup may await too.
2. If the loop is blocked, as by ``time.sleep``, the signal handler raises an exception in the blocking code.
3. After :data:`STOP_TIMEOUT`, or on a second signal, the process exits without further cleanup.

SIGINT needs none of this, because asyncio and trio already interrupt the main task for it.

``orbit-net serve`` and worker processes handle SIGTERM while a lifespan or server factory starts, unless your program
has its own handler. The lifespan's ``finally`` and ``async with`` blocks run, and may await. The exit status is 0.
``signal.getsignal()`` still reports ``SIG_DFL`` there, and setting any handler of SIGTERM ends this handling.

The effect of SIGTERM depends on what the start-up is doing:

- The start-up is importing your module: The process ends at once, with status 143.
- The start-up is at an ``await``: That ``await`` raises ``CancelledError`` on asyncio, and ``SystemExit`` on trio. If a
  task group has tasks, trio cancels the group's block, and the group raises it.
- The start-up waits in ``anyio.to_thread.run_sync``: The cleanup starts once the thread has returned. With
  ``abandon_on_cancel=True``, or on asyncio before anyio 4.17, it starts immediately. Only on trio does
  ``from_thread.check_cancelled()`` see the signal, and the cleanup's awaits then need a shield.
- The start-up blocks the event loop, as ``time.sleep`` does: After 1 s, the blocking code raises ``SystemExit``.
- The start-up has passed the lifespan's ``yield``: The node or server closes, and the lifespan resumes normally.
- The start-up has not ended 10 s after the signal, or gets a second one: The process exits without further cleanup,
  with status 143.
- The start-up is blocked in a C function: The same, but a worker is killed only after the grace period. A lifespan that
  has replaced the signal wakeup descriptor, as ``loop.add_signal_handler`` does, stops when that function returns.

A worker thread's start-up is cancelled through an anyio cancel scope instead, so shield the awaits of its cleanup.

Ctrl-C interrupts a lifespan as it does any main task of asyncio or trio. If its start-up or cleanup still runs 2 s
after a second Ctrl-C, ``orbit-net serve`` exits with status 130.
"""

from __future__ import annotations

import logging
import os
import signal
import weakref
from contextlib import contextmanager, suppress
from time import monotonic
from types import coroutine
from typing import TYPE_CHECKING, Any, Final

import anyio

from orbit_net._base.aio.backend import current_backend, loop_caller, trio_module
from orbit_net._base.termination import (
    HAS_NATIVE_THREADS,
    call_later,
    can_handle_signals,
    exit_after_logging,
    exit_for,
    has_default_action,
    is_duplicate,
    replace_default_action,
    set_default_action,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Generator, Iterator

_log: Final = logging.getLogger("orbit_net.server")

STOP_TIMEOUT: Final = 10.0
"""Seconds from SIGTERM to the forced exit of a starting process: what ``docker stop`` allows by default."""
_LOOP_TIMEOUT: Final = 1.0
"""Seconds after which a loop that has not acted on SIGTERM counts as blocked. Short blocking steps finish in them."""


class _Stopped(SystemExit):
    """Unwinds a start-up. As a SystemExit, it also ends the event loop if it is raised in another task."""


class Startup:
    """The handler of SIGTERM from the start of :meth:`run` until :meth:`finish`. Create it in the task that runs it."""

    def __init__(self) -> None:
        self.first_at: float | None = None
        self._handler: weakref.ref[Callable[[int], None]] | None = None
        self._is_starting = True
        self._is_interrupted = False
        self._is_loop_blocked = False
        self._call_soon = loop_caller()
        current_task = current_backend().asyncio_task
        self._asyncio_task: Any = None if current_task is None else current_task()
        self._trio_task: Any = trio_module().lowlevel.current_task() if current_task is None else None
        self._trio_scope = anyio.CancelScope()
        self._trio_shield = anyio.CancelScope()

    async def run(self, main: Callable[..., Coroutine[Any, Any, None]], *args: Any) -> None:
        """Await ``main(*args)``, and return early if SIGTERM stops it. A program's own handler is left in place."""
        # Without native threads nothing could time the stop, so the default action stays.
        if not HAS_NATIVE_THREADS or not can_handle_signals() or not has_default_action(signal.SIGTERM):
            await main(*args)
            return
        self._install()
        try:
            with self.stoppable():
                if self._asyncio_task is not None:
                    await main(*args)
                else:
                    with self._trio_scope, self._trio_shield:
                        await self._cancelled_once(main(*args))
        finally:
            self._leave()

    @contextmanager
    def stoppable(self) -> Iterator[None]:
        """End only this block on SIGTERM, so that a lifespan around it resumes normally after its ``yield``."""
        try:
            yield
        except BaseException as error:
            if not (self._is_interrupted and self._is_interruption(error)):
                raise
            if self._asyncio_task is not None:
                self._asyncio_task.uncancel()
            _log.info("received SIGTERM during start-up: stopping")

    def finish(self) -> None:
        """Leave SIGTERM to the server. If it has arrived already, end the :meth:`stoppable` block instead."""
        self._leave()
        if self.first_at is not None:
            self._stop_here()

    def _install(self) -> None:
        handler = self._on_sigterm
        self._handler = weakref.ref(handler)
        replace_default_action(signal.SIGTERM, handler)

    def _is_installed(self) -> bool:
        """Return whether SIGTERM still has our handler. It looks like ``SIG_DFL``, but is freed once it is replaced."""
        return self._handler is not None and self._handler() is not None and has_default_action(signal.SIGTERM)

    def _leave(self) -> None:
        self._is_starting = False
        # After a signal the handler stays, or a duplicate would end the cleanup.
        if self._handler is not None and self.first_at is None and has_default_action(signal.SIGTERM):
            set_default_action(signal.SIGTERM)
        self._handler = None

    def _is_interruption(self, error: BaseException) -> bool:
        if isinstance(error, BaseExceptionGroup):
            return all(map(self._is_interruption, error.exceptions))
        return isinstance(error, (_Stopped, anyio.get_cancelled_exc_class()))

    def _on_sigterm(self, number: int) -> None:
        if self._is_loop_blocked:
            self._is_loop_blocked = False
            if self._needs_interruption():
                self._stop_here()
        elif self._is_starting and self.first_at is None:
            self.first_at = monotonic()
            self._call_soon(self._interrupt)
            call_later(_LOOP_TIMEOUT, self._signal_if_blocked)
            call_later(STOP_TIMEOUT, force_exit)
        elif not is_duplicate(self.first_at):
            exit_for(number)

    def _needs_interruption(self) -> bool:
        return self._is_starting and not self._is_interrupted

    def _interrupt(self) -> None:
        if not self._needs_interruption():
            return
        self._is_interrupted = True
        if self._asyncio_task is not None:
            self._asyncio_task.cancel()
            return
        # Trio sends no cancellation to a task that waits for its children, so the innermost nursery raises instead.
        for nursery in reversed(self._trio_task.child_nurseries):
            if nursery.child_tasks:
                nursery.start_soon(self._stop_nursery)
                return
        self._trio_scope.cancel()

    async def _stop_nursery(self) -> None:
        self._stop_here()

    def _stop_here(self) -> None:
        self._is_interrupted = True
        self._trio_shield.shield = True
        raise _Stopped

    def _signal_if_blocked(self) -> None:
        if self._needs_interruption():
            self._is_loop_blocked = True
            os.kill(os.getpid(), signal.SIGTERM)  # not pthread_kill: under gevent, a thread's identifier is no pthread

    @coroutine
    def _cancelled_once(self, main: Coroutine[Any, Any, None]) -> Generator[Any, Any, None]:
        """On trio, await ``main`` and turn the first cancellation into an exception, much as trio delivers Ctrl-C.

        A cancelled scope would also cancel each ``await`` of the cleanup. Trio resumes a task by sending an outcome.
        """
        with suppress(StopIteration):
            request = main.send(None)
            while True:
                outcome = yield request
                is_due = self._trio_scope.cancel_called and not self._trio_shield.shield
                if is_due and isinstance(getattr(outcome, "error", None), anyio.get_cancelled_exc_class()):
                    self._trio_shield.shield = True
                    request = main.throw(_Stopped())
                else:
                    request = main.send(outcome)


def force_exit() -> None:
    """End a process whose start-up has outlasted SIGTERM by :data:`STOP_TIMEOUT`."""
    exit_after_logging(signal.SIGTERM)
    _log.warning("the start-up has not stopped within %g s of SIGTERM: exiting without further cleanup", STOP_TIMEOUT)
