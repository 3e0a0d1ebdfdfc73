"""The start-up of ``orbit-net serve``, which SIGTERM also ends while it is blocked in a C function.

Python runs a signal handler only between bytecodes, so none runs while, say, a database driver connects. A worker
process has its supervisor for that case. The command has a thread until it serves, which reads the signal wakeup fd:
the interpreter writes each signal's number there immediately.
"""

from __future__ import annotations

import os
import signal
import sys
from contextlib import closing, suppress
from os import read, write  # before eventlet can replace them
from typing import TYPE_CHECKING, Any, Final

from orbit_net._base.fork import call_with_signal_reset
from orbit_net._base.termination import HAS_NATIVE_THREADS, call_later, can_handle_signals, has_default_action
from orbit_net._rpc.server.signals import update_wakeup_fd
from orbit_net._rpc.server.startup import STOP_TIMEOUT, Startup, force_exit

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

_END: Final = b"\0"
"""Ends the thread. No signal has this number."""


class CommandStartup(Startup):
    """A start-up that has no supervisor."""

    def __init__(self) -> None:
        super().__init__()
        self._watchdog: _Watchdog | None = None

    async def run(self, main: Callable[..., Coroutine[Any, Any, None]], *args: Any) -> None:
        """Await ``main(*args)``, and return early if SIGTERM stops it."""
        if sys.platform == "win32" or not HAS_NATIVE_THREADS or not can_handle_signals():
            await super().run(main, *args)
            return
        self._watchdog = _Watchdog(self._exit_if_unhandled)
        with closing(self._watchdog):
            await super().run(main, *args)

    def finish(self) -> None:
        """End the thread, and leave SIGTERM to the server."""
        if self._watchdog is not None:
            self._watchdog.close()
        super().finish()

    def _exit_if_unhandled(self) -> None:
        if self._is_starting and self.first_at is None:
            force_exit()


class _Watchdog:
    """Calls ``on_timeout()`` from a thread, :data:`STOP_TIMEOUT` after a SIGTERM that the program does not handle.

    Its pipe stays open until the process exits, because a lifespan may have saved the wakeup fd to restore it later.
    """

    def __init__(self, on_timeout: Callable[[], None]) -> None:
        self._on_timeout = on_timeout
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
            if number[0] == signal.SIGTERM and has_default_action(signal.SIGTERM):
                call_later(STOP_TIMEOUT, self._on_timeout)
