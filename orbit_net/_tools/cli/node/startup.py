"""The start-up of ``orbit-net serve``, which SIGTERM also ends while it is blocked in a C function.

Python runs a signal handler only between bytecodes, so none runs while, say, a database driver connects. A worker
process has its supervisor for that case. The command has a thread until it serves, which reads the signal wakeup fd:
the interpreter writes each signal's number there immediately.

The event loop handles Ctrl-C by cancelling the lifespan, which has no effect while that blocks or waits for a thread.
So a second Ctrl-C sets a deadline for the exit, in the start-up and in the cleanup.
"""

from __future__ import annotations

import logging
import os
import signal
import sys
from contextlib import contextmanager, suppress
from os import read, write  # before eventlet can replace them
from time import monotonic
from typing import TYPE_CHECKING, Any, Final

from orbit_net._base.aio.backend import is_default_interrupt_handler
from orbit_net._base.fork import call_with_signal_reset, reset_signal_in_child
from orbit_net._base.termination import (
    HAS_NATIVE_THREADS,
    call_later,
    can_handle_signals,
    exit_after_logging,
    is_duplicate,
)
from orbit_net._rpc.server.signals import update_wakeup_fd
from orbit_net._rpc.server.startup import STOP_TIMEOUT, Startup, force_exit

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Iterator

_log: Final = logging.getLogger("orbit_net.server")

_INTERRUPT_TIMEOUT: Final = 2.0
"""Seconds from a second Ctrl-C to the forced exit. A lifespan that can be cancelled ends in far less."""
_END: Final = b"\0"
"""Ends the thread. No signal has this number."""


class CommandStartup(Startup):
    """A start-up that has no supervisor."""

    def __init__(self) -> None:
        super().__init__()
        self._watchdog: _Watchdog | None = None
        handler = signal.getsignal(signal.SIGINT)
        self._loop_handler: Any = handler if is_default_interrupt_handler(handler) else None
        self._has_loop_run = False
        self._interrupted_at: float | None = None

    async def run(self, main: Callable[..., Coroutine[Any, Any, None]], *args: Any) -> None:
        """Await ``main(*args)``, and return early if SIGTERM stops it."""
        if sys.platform != "win32" and HAS_NATIVE_THREADS and can_handle_signals():
            self._watchdog = _Watchdog(self._on_signal_in_thread)
        try:
            await super().run(main, *args)
        finally:
            if self._watchdog is not None:
                self._watchdog.close()
            if signal.getsignal(signal.SIGINT) == self._on_interrupt_in_cleanup:
                signal.signal(signal.SIGINT, self._loop_handler)

    def finish(self) -> None:
        """End the thread, and leave SIGTERM to the server."""
        if self._watchdog is not None:
            self._watchdog.close()
        super().finish()

    @contextmanager
    def stoppable(self) -> Iterator[None]:
        """Run the server in this block. Once it has stopped, Ctrl-C counts as a second signal."""
        with super().stoppable():
            yield
        if self._loop_handles_interrupts() and can_handle_signals():
            self._interrupted_at = monotonic()
            signal.signal(signal.SIGINT, self._on_interrupt_in_cleanup)
            reset_signal_in_child(signal.SIGINT)

    def _loop_handles_interrupts(self) -> bool:
        return self._loop_handler is not None and signal.getsignal(signal.SIGINT) is self._loop_handler

    def _on_interrupt_in_cleanup(self, number: int, frame: object) -> None:
        self._count_interrupt()
        self._loop_handler(number, frame)

    def _on_signal_in_thread(self, number: int) -> None:
        if number == signal.SIGTERM and self._is_installed():
            self._has_loop_run = False
            with suppress(RuntimeError):  # the loop has closed
                self._call_soon(self._on_loop_run)
            call_later(STOP_TIMEOUT, self._exit_if_unhandled)
        elif number == signal.SIGINT and (self._loop_handles_interrupts() or self._is_loop_ending()):
            self._count_interrupt()

    def _is_loop_ending(self) -> bool:
        """Return whether Python's handler is back after a Ctrl-C that the event loop has handled.

        On a second Ctrl-C, ``asyncio.run`` restores it, usually before the thread runs, and then waits for its tasks.
        """
        return self._interrupted_at is not None and signal.getsignal(signal.SIGINT) is signal.default_int_handler

    def _count_interrupt(self) -> None:
        if self._interrupted_at is None:
            self._interrupted_at = monotonic()
        elif not is_duplicate(self._interrupted_at):
            call_later(_INTERRUPT_TIMEOUT, _exit_for_interrupt)

    def _on_loop_run(self) -> None:
        self._has_loop_run = True

    def _exit_if_unhandled(self) -> None:
        # If the loop has run but the handler has not, the signal was that of a child which shares the wakeup fd.
        if self._is_starting and self.first_at is None and not self._has_loop_run:
            force_exit()


def _exit_for_interrupt() -> None:
    exit_after_logging(signal.SIGINT)
    _log.warning("the lifespan has not ended within %g s of a second signal: exiting", _INTERRUPT_TIMEOUT)


class _Watchdog:
    """Calls ``on_signal(number)`` from a thread, as soon as a signal arrives that has a Python handler.

    Its pipe stays open until the process exits, because a lifespan may have saved the wakeup fd to restore it later.
    """

    def __init__(self, on_signal: Callable[[int], None]) -> None:
        self._on_signal = on_signal
        self._reader, self._writer = os.pipe()
        os.set_blocking(self._writer, False)
        self._loop_fd = signal.set_wakeup_fd(self._writer, warn_on_full_buffer=False)
        self._is_open = True
        call_with_signal_reset(self._leave_in_child)
        # The thread inherits this mask. A signal that the lifespan blocks must stay pending, and not reach the thread.
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
        call_later(0, self._watch)
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)

    def close(self) -> None:
        """Restore the event loop's wakeup fd, and tell the thread to end."""
        if self._is_open:
            self._hand_over(self._loop_fd)
            update_wakeup_fd()
            write(self._writer, _END)

    def _leave_in_child(self) -> None:
        if self._is_open:
            self._hand_over(-1)  # or the child's signals would count as the parent's

    def _hand_over(self, wakeup_fd: int) -> None:
        self._is_open = False
        found = signal.set_wakeup_fd(wakeup_fd, warn_on_full_buffer=False)
        if found != self._writer:  # the lifespan has set its own
            signal.set_wakeup_fd(found, warn_on_full_buffer=False)

    def _watch(self) -> None:
        while (number := read(self._reader, 1)) not in (_END, b""):
            with suppress(OSError):  # the event loop has no wakeup fd, or a full one
                write(self._loop_fd, number)
            self._on_signal(number[0])
