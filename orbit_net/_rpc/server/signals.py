"""Graceful shutdown of a server on SIGTERM, SIGINT and Windows' Ctrl-Break.

The functions that watch signals also set the signal wakeup descriptor, unless the event loop has set one. In a
subinterpreter, which receives no signals, ``serve()`` watches none. Nor does it under ``run_forever()``, where it is
not the main task.

``serve()`` respects an ignored SIGINT, unless it was already ignored when orbit_net's server was imported. A shell
script starts its background jobs with SIGINT ignored, which is not the program's own choice.

Signals take effect in the event loop. If an async handler calls ``time.sleep(30)``, the drain starts only after those
30 s. If the loop has not acted on a second signal within 2 s, the process logs a warning and exits without cleanup. Its
status is 128 plus the signal's number. A loop that is blocked in a C function that never checks for signals needs
SIGKILL.

A signal to a process group arrives twice if the parent forwards it too. So a signal within 0.8 s of the first does not
force that exit, and ``stop_on_signals`` ignores it.

The worker processes of ``serve_workers`` ignore SIGINT and SIGHUP, because their supervisor handles those.

As PID 1, once a server or node has served and stopped, the kernel discards SIGTERM again, so a cleanup can signal its
own process group. To let a second signal end a slow cleanup, use ``docker run --init``.
"""

from __future__ import annotations

import logging
import signal
import socket
import sys
import threading
from collections import deque
from contextlib import closing, suppress
from inspect import CORO_CLOSED, getcoroutinestate, iscoroutine
from time import monotonic
from typing import TYPE_CHECKING, Any, Final, Protocol, Self

import anyio
import anyio.lowlevel

from orbit_net._base.aio.backend import is_default_interrupt_handler, is_main_task
from orbit_net._base.aio.tasks import TaskOwner
from orbit_net._base.fork import call_with_signal_reset, close_in_child, reset_signal_in_child
from orbit_net._base.termination import call_later, can_handle_signals, exit_after_logging, is_duplicate
from orbit_net._base.validation import duration, invalid_argument
from orbit_net._rpc.transport.sockets.socket_stream import read_waiter
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Callable, Collection
    from datetime import timedelta


_log: Final = logging.getLogger("orbit_net.server")

_CTRL_BREAK: Final[tuple[signal.Signals, ...]] = (signal.SIGBREAK,) if hasattr(signal, "SIGBREAK") else ()
STOP_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT, *_CTRL_BREAK)
"""On Windows no other process can send SIGTERM, and supervisors send Ctrl-Break instead."""
_STARTED_IGNORING_SIGINT: Final = signal.getsignal(signal.SIGINT) == signal.SIG_IGN
"""Shell scripts start background jobs with SIGINT ignored. That is not the program's own choice."""
_EXIT_TIME: Final = 5.0
"""Seconds for which a process may outlive a server that a signal has stopped, before a warning names the cause."""
_BLOCKED_TIME: Final = 2.0
"""Seconds that the event loop gets to act on a second stop signal. A loop that is only busy needs far less."""


class StoppableServer(Protocol):
    """The part of :class:`orbit_net.server.Server` that signal handling needs. Nodes implement it too."""

    async def drain(self, grace: float | timedelta = ...) -> None:
        """Stop accepting, and let open calls finish for up to ``grace`` seconds."""

    def close(self) -> None:
        """Close immediately."""

    async def wait_closed(self) -> None:
        """Wait until it was closed or drained and every connection has ended."""


async def stop_on_signals(
    server: StoppableServer, *, grace: float | timedelta = 30.0, signals: Collection[signal.Signals] = STOP_SIGNALS
) -> None:
    """Wait for one of ``signals``, then drain ``server`` for up to ``grace`` seconds.

    A second signal closes the server, unless it arrives within 0.8 seconds, as a forwarded copy of the first does.

    Raises :class:`ConfigurationError` outside the main thread, the only one that receives signals. Not needed if the
    program's main task awaits :meth:`Server.serve`.

    Example::

        async with Server([Greeter()]) as server, anyio.create_task_group() as tasks:
            tasks.start_soon(stop_on_signals, server)
            await server.serve("127.0.0.1:50051")
            tasks.cancel_scope.cancel()
    """
    seconds = duration("grace", grace, zero=True, endless=True)
    check_thread("stop_on_signals")
    with SignalWatch(signals, skip_duplicates=True) as watch:
        await watch.wait()
        async with TaskOwner("stop_on_signals") as tasks:
            tasks.start_soon(_close_on_signal, server, watch)
            await server.drain(seconds)
    watch.expect_exit()


async def serve_until_stopped(
    server: StoppableServer,
    *,
    signals: Collection[signal.Signals] | None,
    grace: float | timedelta,
    started: Callable[[], object],
) -> None:
    """Wait until the server is closed, and drain it on a signal. See :meth:`Server.serve`.

    ``started()`` is called after the signal handlers are installed, so a signal may follow it immediately.
    """
    seconds = duration("grace", grace, zero=True, endless=True)
    if signals is None:
        signals = _default_signals()
    if not signals:
        started()
        await server.wait_closed()
        return
    check_thread("serve(signals=...)")
    with SignalWatch(signals) as watch:
        started()
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(_drain_on_signals, server, watch, seconds)
            await server.wait_closed()
            tasks.cancel_scope.cancel()
    watch.expect_exit()


async def _drain_on_signals(server: StoppableServer, watch: SignalWatch, grace: float) -> None:
    """Drain on the first signal and close on the second. Once it has closed, signals go to the previous handler."""
    number = await watch.wait()
    _log.info("received %s: draining for up to %g s; a second signal stops the server immediately", number.name, grace)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(server.drain, grace)
        await _close_on_signal(server, watch)


async def _close_on_signal(server: StoppableServer, watch: SignalWatch) -> None:
    number = await watch.wait()
    _log.info("received %s: stopping immediately", number.name)
    watch.leave()
    server.close()


def _warn_of_survivors(number: signal.Signals, tasks: list[anyio.TaskInfo], threads: list[threading.Thread]) -> None:
    names = {
        f"task {task.coro.__qualname__ if str(task.name).startswith('Task-') else task.name}"
        for task in tasks
        if iscoroutine(task.coro)
        and getcoroutinestate(task.coro) != CORO_CLOSED
        and not task.coro.__qualname__.startswith(("TaskOwner.", "Runner.init", "EntryQueue."))  # ours and trio's
    }
    names |= {f"thread {thread.name}" for thread in threads if thread.is_alive()}
    if names and not _watches:  # with a watch, the program is serving again
        _log.warning(
            "the server has stopped after %s, but the process is still running: %s. Another SIGTERM ends it; "
            "pass endless jobs as background= to have them cancelled",
            number.name,
            ", ".join(sorted(names)[:20]),
        )


def _in_main_thread() -> bool:
    """Return whether the caller runs in the main thread, and not in a green thread of it."""
    thread = threading.current_thread()
    main = threading.main_thread()
    if thread is main:
        return True
    # eventlet's copy of the threading module has its own object for the main thread, which bare greenlets get too.
    is_copy = type(thread) is not type(main) and type(thread).__name__ == type(main).__name__
    greenlet = sys.modules.get("greenlet")
    return is_copy and greenlet is not None and greenlet.getcurrent().parent is None


def check_thread(what: str) -> None:
    """Raise :class:`ConfigurationError` outside the main thread, the only one that receives signals."""
    thread = threading.current_thread()
    if not _in_main_thread():
        raise ConfigurationError(
            f"{what} was called in the thread {thread.name!r}, but only the main thread receives signals"
        )
    if not can_handle_signals():
        raise ConfigurationError(f"{what} was called in a subinterpreter, but only the main one receives signals")


def _default_signals() -> tuple[signal.Signals, ...]:
    """Return the signals that :meth:`Server.serve` watches when the caller names none.

    Only the program's main task watches any: a drain in another task would not end the process. A program that handles
    or ignores SIGTERM manages its own shutdown. SIGINT is left alone if the program handles it or has chosen to
    ignore it.
    """
    if not _in_main_thread() or not can_handle_signals():
        return ()
    handler = _handler_of(signal.SIGINT)
    if _handler_of(signal.SIGTERM) != signal.SIG_DFL or not is_main_task(handler):
        return ()
    inherited = _STARTED_IGNORING_SIGINT and handler == signal.SIG_IGN
    interrupt = (signal.SIGINT,) if inherited or is_default_interrupt_handler(handler) else ()
    return (signal.SIGTERM, *interrupt, *(one for one in _CTRL_BREAK if _handler_of(one) == signal.SIG_DFL))


_watches: Final[list[SignalWatch]] = []
_before: Final[dict[signal.Signals, Any]] = {}
"""The handlers that were installed before the watches."""
_MAX_REPEATS: Final = 2
"""How many times one signal can be pending in a watch: once to drain, and once more to stop immediately."""
_WAKEUP_READ: Final = 4_096
"""Bytes that one read discards from the wakeup socket."""

call_with_signal_reset(_watches.clear)
call_with_signal_reset(_before.clear)


def _on_signal(number: int, frame: object) -> None:
    for watch in _watches:
        watch.on_signal(signal.Signals(number))


def update_wakeup_fd(leaving: SignalWatch | None = None) -> None:
    """Install a signal wakeup fd, unless the event loop already has one.

    Without it, a signal that arrives just before the loop blocks is handled only after the next wake-up. Trio always
    installs one, asyncio only if it has signal handlers of its own.
    """
    ours = {watch.wakeup_fd for watch in (*_watches, leaving) if watch is not None}
    found = signal.set_wakeup_fd(_watches[0].wakeup_fd if _watches else -1, warn_on_full_buffer=False)
    if found != -1 and found not in ours:
        signal.set_wakeup_fd(found, warn_on_full_buffer=False)


def _handler_of(number: signal.Signals) -> Any:
    """Return the program's own handler of a signal, looking past the one that another server has installed."""
    handler = signal.getsignal(number)
    return _before.get(number) if handler is _on_signal else handler


class SignalWatch:
    """Receives signals in a task. Unlike with anyio's receiver on asyncio, several may watch the same signal.

    The signal handler appends the signal to a queue, and then writes a byte to a socket to wake the event loop. The
    byte carries no information, because that write can fail. The socket may also be the interpreter's wakeup fd, which
    gets a byte for every signal that the program handles. So the socket may be full, or, under Wine, busy with the
    interpreter's write from another thread. In both cases the other bytes wake the event loop.

    A second stop signal ends the process if the event loop is blocked, and so cannot act on it.

    Args:
        signals: The signals to receive.
        skip_duplicates: Drop the signals that closely follow the first.
        supervised: Never end the process, because its supervisor decides that.
    """

    def __init__(
        self, signals: Collection[signal.Signals], *, skip_duplicates: bool = False, supervised: bool = False
    ) -> None:
        try:
            self.signals = frozenset(map(signal.Signals, signals))
        except (TypeError, ValueError):
            raise invalid_argument("signals", signals, "signals, such as signal.SIGTERM") from None
        self._skip_duplicates = skip_duplicates
        self._supervised = supervised
        self._first_at: float | None = None
        self._first_stop_at: float | None = None
        self._taken = 0
        self._pending: deque[signal.Signals] = deque()
        self._received: signal.Signals | None = None
        self._reader, self._writer = socket.socketpair()
        self._reader.setblocking(False)
        self._writer.setblocking(False)
        close_in_child(self._reader)
        close_in_child(self._writer)

    def __enter__(self) -> Self:
        _watches.append(self)
        update_wakeup_fd()
        for number in self.signals:
            # Only the first watch saves the previous handler: a second one would save ours.
            if number not in _before:
                before = _before[number] = signal.signal(number, _on_signal)
                # The SIGINT handler of asyncio or trio would act on the parent's event loop.
                reset_signal_in_child(number, None if is_default_interrupt_handler(before) else before)
        return self

    def __exit__(self, *_: object) -> None:
        self.leave()
        self._reader.close()
        self._writer.close()

    @property
    def wakeup_fd(self) -> int:
        """The file descriptor that wakes :meth:`wait`."""
        return self._writer.fileno()

    def leave(self) -> None:
        """Stop watching. The last watch restores the previous handler, unless the program has installed another."""
        if self not in _watches:
            return
        _watches.remove(self)
        update_wakeup_fd(self)
        for number in self.signals:
            if not any(number in watch.signals for watch in _watches):
                before = _before.pop(number)
                if signal.getsignal(number) is _on_signal:
                    signal.signal(number, signal.SIG_DFL if before is None else before)

    def expect_exit(self) -> None:
        """If a stop signal was received, log a warning should tasks or threads keep the process from exiting."""
        if self._received in STOP_SIGNALS:
            main = (threading.main_thread(), threading.current_thread())  # they differ under eventlet
            threads = [one for one in threading.enumerate() if not one.daemon and one not in main]
            # A thread, because the process may also outlive its event loop.
            timer = threading.Timer(
                _EXIT_TIME, _warn_of_survivors, (self._received, anyio.get_running_tasks(), threads)
            )
            timer.name, timer.daemon = "orbit_net.exit", True
            with suppress(RuntimeError):  # no thread can be started
                timer.start()

    def on_signal(self, number: signal.Signals) -> None:
        """Queue the signal for :meth:`wait`. Runs in a signal handler, where only a socket write can wake the loop."""
        if number not in self.signals or (self._skip_duplicates and is_duplicate(self._first_at)):
            return
        if self._first_at is None:
            self._first_at = monotonic()
        if number in STOP_SIGNALS:
            self._on_stop_signal(number)
        if self._pending.count(number) < _MAX_REPEATS:
            self._pending.append(number)
            with suppress(OSError):
                self._writer.send(b"\0")

    def _on_stop_signal(self, number: signal.Signals) -> None:
        if self._first_stop_at is None:
            self._first_stop_at = monotonic()
        elif not self._supervised and not is_duplicate(self._first_stop_at):
            call_later(_BLOCKED_TIME, self._exit_if_blocked, number, self._taken)

    def _exit_if_blocked(self, number: signal.Signals, taken: int) -> None:
        if self._taken == taken and self in _watches:
            exit_after_logging(number)
            _log.warning("received %s, but the event loop is blocked: exiting without cleanup", number.name)

    async def wait(self) -> signal.Signals:
        """Wait for the next signal. Cancellation loses none."""
        await anyio.lowlevel.checkpoint()
        with closing(read_waiter(self._reader)) as wakeups:
            while not self._pending:
                await wakeups.next(_WAKEUP_READ)
        self._received = self._pending.popleft()
        self._taken += 1
        return self._received
