"""The start-up of ``orbit-net serve``, which SIGTERM also ends while it is blocked in a C function.

Python runs a signal handler only between bytecodes, so none runs while, say, a database driver connects. A worker
process has its supervisor for that case. The command has a thread until it serves, which reads the signal wakeup fd:
the interpreter writes each signal's number there immediately.
"""

from __future__ import annotations

import os
import signal
import socket
import sys
from contextlib import ExitStack, contextmanager, suppress
from threading import Thread
from typing import TYPE_CHECKING, Any

from orbit_net._base.termination import call_later, can_handle_signals
from orbit_net._rpc.server.signals import update_wakeup_fd
from orbit_net._rpc.server.startup import STOP_TIMEOUT, Startup, force_exit

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Iterator


class CommandStartup(Startup):
    """A start-up that has no supervisor."""

    def __init__(self) -> None:
        super().__init__()
        self._watchdog = ExitStack()

    async def run(self, main: Callable[..., Coroutine[Any, Any, None]], *args: Any) -> None:
        """Await ``main(*args)``, and return early if SIGTERM stops it."""
        with self._watchdog:
            if sys.platform != "win32" and can_handle_signals():
                with suppress(RuntimeError):  # no thread can be started
                    self._watchdog.enter_context(self._watching())
            await super().run(main, *args)

    def finish(self) -> None:
        """End the thread, and leave SIGTERM to the server."""
        self._watchdog.close()
        super().finish()

    @contextmanager
    def _watching(self) -> Iterator[None]:
        reader, writer = socket.socketpair()
        with reader, writer:
            writer.setblocking(False)
            loop_fd = signal.set_wakeup_fd(writer.fileno(), warn_on_full_buffer=False)
            thread = Thread(target=self._watch, args=(reader, loop_fd), name="orbit-net start-up", daemon=True)
            try:
                thread.start()
                yield
            finally:
                found = signal.set_wakeup_fd(loop_fd, warn_on_full_buffer=False)
                if found != writer.fileno():  # the lifespan has set its own
                    signal.set_wakeup_fd(found, warn_on_full_buffer=False)
                update_wakeup_fd()
                writer.shutdown(socket.SHUT_WR)
                if thread.is_alive():
                    thread.join()

    def _watch(self, reader: socket.socket, loop_fd: int) -> None:
        reader.settimeout(None)  # the application may have set a default
        while number := reader.recv(1):
            with suppress(OSError):  # the event loop has no wakeup fd, or a full one
                os.write(loop_fd, number)
            if number[0] == signal.SIGTERM and self._is_installed():
                call_later(STOP_TIMEOUT, self._exit_if_unhandled)

    def _exit_if_unhandled(self) -> None:
        if self._is_starting and self.first_at is None:
            force_exit()
