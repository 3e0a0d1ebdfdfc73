"""Ends a server gracefully when the process is told to stop."""

from __future__ import annotations

import logging
import signal
import socket
import threading
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, Protocol, Self

import anyio

from orbit_net._base.aio.backend import is_default_interrupt_handler, is_main_task
from orbit_net._base.fork import call_in_child, close_in_child, reset_signal_in_child
from orbit_net._base.validation import duration, invalid_argument
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Callable, Collection
    from datetime import timedelta


_log: Final = logging.getLogger("orbit_net.server")

_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT)
_STARTED_IGNORING_SIGINT: Final = signal.getsignal(signal.SIGINT) == signal.SIG_IGN
"""A shell script starts its background jobs that way. It is then not the program's choice."""


class StoppableServer(Protocol):
    """What a signal ends: an :class:`orbit_net.server.Server`."""

    async def drain(self, grace: float | timedelta = ...) -> None:
        """Accept nothing new and let open calls end, for at most ``grace`` seconds."""

    def close(self) -> None:
        """End at once."""

    async def wait_closed(self) -> None:
        """Wait until it was closed or drained and every connection has ended."""


async def stop_on_signals(
    server: StoppableServer, *, grace: float | timedelta = 30.0, signals: Collection[signal.Signals] = _SIGNALS
) -> None:
    """Wait for one of ``signals``, then drain ``server`` for at most ``grace`` seconds.

    Python gives signals to the main thread only: anywhere else this raises :class:`ConfigurationError`. A program
    whose main task awaits :meth:`Server.serve` does not need it.

    Example::

        async with Server([Greeter()]) as server, anyio.create_task_group() as tasks:
            tasks.start_soon(stop_on_signals, server)
            await server.serve("127.0.0.1:50051")
            tasks.cancel_scope.cancel()
    """
    seconds = duration("grace", grace, zero=True, endless=True)
    check_thread("stop_on_signals")
    with SignalWatch(signals) as watch:
        await watch.wait()
        await server.drain(seconds)


async def serve_until_stopped(
    server: StoppableServer,
    *,
    signals: Collection[signal.Signals] | None,
    grace: float | timedelta,
    started: Callable[[], object],
) -> None:
    """Wait until the server is closed; drain it when the process is told to stop. See :meth:`Server.serve`.

    ``started()`` is called when signals are heard: whoever is told by it may send one at once.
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


async def _drain_on_signals(server: StoppableServer, watch: SignalWatch, grace: float) -> None:
    """Drain at the first signal, and close at the second; the third is the program's own again."""
    number = await watch.wait()
    _log.info("%s: draining for at most %g s; once more ends at once", number.name, grace)
    async with anyio.create_task_group() as tasks:
        # Whoever presses Ctrl-C twice does not want to wait for the calls.
        tasks.start_soon(server.drain, grace)
        number = await watch.wait()
        _log.info("%s: ending at once", number.name)
        watch.leave()
        server.close()


def check_thread(what: str) -> None:
    """Raise :class:`ConfigurationError` outside the main thread, which alone gets signals."""
    thread = threading.current_thread()
    if thread is not threading.main_thread():
        raise ConfigurationError(f"{what} is in the thread {thread.name!r}; signals reach the main thread only")


def _default_signals() -> tuple[signal.Signals, ...]:
    """Return the signals that :meth:`Server.serve` watches when the caller names none.

    Only the program's main task watches any: a drain in another task would not end the process. A program that handles
    or ignores SIGTERM manages its own shutdown. SIGINT is left alone if the program handles it or has chosen to
    ignore it.
    """
    if threading.current_thread() is not threading.main_thread() or not is_main_task():
        return ()
    if _handler_of(signal.SIGTERM) != signal.SIG_DFL:
        return ()
    handler = _handler_of(signal.SIGINT)
    inherited = _STARTED_IGNORING_SIGINT and handler == signal.SIG_IGN
    return _SIGNALS if inherited or is_default_interrupt_handler(handler) else (signal.SIGTERM,)


_wait_readable: Final[Any] = getattr(anyio, "wait_readable", None) or anyio.wait_socket_readable
"""Older versions of anyio have only the second, newer ones warn of it."""
_watches: Final[list[SignalWatch]] = []
_before: Final[dict[signal.Signals, Any]] = {}
"""The handlers that the watches have taken the place of."""
_HEARD: Final = 0x80
"""Added to a signal's number where a handler has said it; without, it is the system's."""

call_in_child(_watches.clear)
call_in_child(_before.clear)


def _on_signal(number: int, frame: object) -> None:
    for watch in _watches:
        watch.on_signal(signal.Signals(number))


def _set_alarm(leaving: SignalWatch | None = None) -> None:
    """Have the system wake the event loop at a signal, unless somebody has seen to that.

    A signal that comes just before the loop waits does not interrupt the waiting: its handler would run when something
    else has ended that. Trio sees to it always, asyncio only where it has handlers of its own.
    """
    ours = {watch.alarm for watch in (*_watches, leaving) if watch is not None}
    found = signal.set_wakeup_fd(_watches[0].alarm if _watches else -1, warn_on_full_buffer=False)
    if found != -1 and found not in ours:
        signal.set_wakeup_fd(found, warn_on_full_buffer=False)


def _handler_of(number: signal.Signals) -> Any:
    """Return the program's own handler: another server of it that watches already says nothing about the program."""
    handler = signal.getsignal(number)
    return _before.get(number) if handler is _on_signal else handler


class SignalWatch:
    """Signals for one task. Several may watch one signal, which anyio's receiver does not allow on asyncio."""

    def __init__(self, signals: Collection[signal.Signals]) -> None:
        try:
            self._signals = frozenset(map(signal.Signals, signals))
        except (TypeError, ValueError):
            raise invalid_argument("signals", signals, "signals, such as signal.SIGTERM") from None
        self._reader, self._writer = socket.socketpair()
        self._reader.setblocking(False)
        self._writer.setblocking(False)
        close_in_child(self._reader)
        close_in_child(self._writer)

    def __enter__(self) -> Self:
        _watches.append(self)
        _set_alarm()
        for number in self._signals:
            # The first watch takes the place of the handler that was there; a second one would take ours for the
            # program's own.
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
    def alarm(self) -> int:
        """The descriptor that wakes who waits here."""
        return self._writer.fileno()

    def leave(self) -> None:
        """Watch no more; the last one puts back what was there, unless somebody else has put another there."""
        if self not in _watches:
            return
        _watches.remove(self)
        _set_alarm(self)
        for number in self._signals:
            if not any(number in watch._signals for watch in _watches):  # noqa: SLF001 - of the same class
                before = _before.pop(number)
                if signal.getsignal(number) is _on_signal:
                    signal.signal(number, signal.SIG_DFL if before is None else before)

    def on_signal(self, number: signal.Signals) -> None:
        """Called between two steps of the interpreter: only a socket wakes a loop that waits for sockets."""
        if number in self._signals:
            with suppress(OSError):
                self._writer.send(bytes([number | _HEARD]))

    async def wait(self) -> signal.Signals:
        """Wait for the next signal."""
        said = 0
        while not said & _HEARD:  # awake, and the handler has its turn
            await _wait_readable(self._reader)
            said = self._reader.recv(1)[0]
        return signal.Signals(said - _HEARD)
