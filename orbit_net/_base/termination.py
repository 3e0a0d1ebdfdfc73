"""Ways to end this process on a stop signal that need no event loop, and that also work for PID 1.

The first process of a PID namespace, such as a container's, has no default actions: the kernel discards a signal for
which it has no handler. See pid_namespaces(7).
"""

from __future__ import annotations

import os
import signal
from _thread import start_new_thread
from contextlib import suppress
from inspect import isbuiltin
from time import monotonic, sleep
from typing import TYPE_CHECKING, Any, Final, NoReturn

from orbit_net._base.fork import reset_signal_in_child

if TYPE_CHECKING:
    from collections.abc import Callable

_DUPLICATE_WINDOW: Final = 0.8
"""Seconds after a stop signal within which another one counts as the same request.

A signal to a process group arrives twice if the parent forwards it too, which some do after a few tenths of a second.
A person who finds a stop too slow has waited longer.
"""
HAS_NATIVE_THREADS: Final = isbuiltin(start_new_thread)
"""False if gevent or eventlet was set up before this import, so that :func:`call_later` only starts a greenlet."""
_LOG_TIME: Final = 0.2
"""Seconds for the last log record before a forced exit. Logging may be the very thing that is blocked."""


def is_duplicate(first_at: float | None) -> bool:
    """Return whether a signal that arrives now only repeats the one that arrived at ``first_at``, if any did."""
    return first_at is not None and monotonic() - first_at < _DUPLICATE_WINDOW


def can_handle_signals() -> bool:
    """Return whether this is the main thread of the main interpreter, the only one that may set signal handlers."""
    try:
        signal.signal(signal.SIGTERM, None)  # changes nothing: Python checks the thread, and then rejects the handler
    except ValueError:
        return False
    except TypeError:
        pass
    return True


def exit_for(number: int) -> NoReturn:
    """End the process without cleanup, with the status that a shell reports for a death by that signal."""
    os._exit(128 + number)


def exit_after_logging(number: int) -> None:
    """Schedule :func:`exit_for`, leaving the caller a moment to log the reason."""
    call_later(_LOG_TIME, exit_for, number)


def call_later(seconds: float, function: Callable[..., object], *args: Any) -> None:
    """Call a function from a daemon thread. Unlike ``threading.Timer``, this takes no lock, so a signal handler may."""

    def run() -> None:
        sleep(seconds)
        function(*args)

    with suppress(RuntimeError):  # no thread can be started
        start_new_thread(run, ())


class _StandIn(int):
    """A signal handler that the ``signal`` module reports as ``SIG_DFL``, because it is an equal integer.

    Applications install a handler only if they find ``SIG_DFL``, or choose between calling the previous handler and
    ending the process. With a visible handler of ours in that place, they would skip their cleanup or never exit.
    """

    handler: Callable[[int], object]
    process_id: int
    is_installed = False

    def __call__(self, number: int, frame: object) -> None:
        if os.getpid() == self.process_id:
            self.handler(number)
        else:  # the child of a fork that skipped Python's hooks
            signal.signal(number, signal.SIG_DFL)
            signal.raise_signal(number)

    def __int__(self) -> int:
        raise TypeError("this is a signal handler")  # or signal.signal() would install the real SIG_DFL

    def __eq__(self, other: object) -> bool:
        return self.is_installed and other == signal.SIG_DFL.value  # PyPy compares where CPython converts

    __hash__ = int.__hash__


def has_default_action(number: int) -> bool:
    """Return whether a signal's handler is ``SIG_DFL`` or stands in for it."""
    return signal.getsignal(number) == signal.SIG_DFL


def replace_default_action(number: int, handler: Callable[[int], object]) -> None:
    """Call ``handler(number)`` on a signal, until the program sets any handler. The program still sees ``SIG_DFL``."""
    stand_in = _StandIn(signal.SIG_DFL)
    stand_in.handler = handler
    stand_in.process_id = os.getpid()
    signal.signal(number, stand_in)
    stand_in.is_installed = True
    reset_signal_in_child(number, signal.SIG_DFL)


def set_default_action(number: int) -> None:
    """Make a signal end this process: with ``SIG_DFL`` where that works, since it also ends a blocked C function."""
    if os.getpid() == 1:
        replace_default_action(number, exit_for)
    else:
        signal.signal(number, signal.SIG_DFL)


def exit_on_sigterm() -> None:
    """Make SIGTERM end a command that runs as PID 1, as it ends any other process."""
    if os.getpid() == 1 and can_handle_signals() and has_default_action(signal.SIGTERM):
        set_default_action(signal.SIGTERM)
