"""Ways to end this process on a stop signal that need no event loop, and that also work for PID 1.

The first process of a PID namespace, such as a container's, has no default actions: the kernel discards a signal for
which it has no handler. See pid_namespaces(7).
"""

from __future__ import annotations

import _thread
import os
import signal
from contextlib import suppress
from time import monotonic, sleep
from typing import TYPE_CHECKING, Any, Final, NoReturn

if TYPE_CHECKING:
    from collections.abc import Callable

_DUPLICATE_WINDOW: Final = 0.8
"""Seconds after a stop signal within which another one counts as the same request.

A signal to a process group arrives twice if the parent forwards it too, which some do after a few tenths of a second.
A person who finds a stop too slow has waited longer.
"""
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
        _thread.start_new_thread(run, ())


class DefaultAction:
    """A signal handler that stands in for ``SIG_DFL``, so a server does not take it for the program's own.

    It ends the process, except on a duplicate of the signal that arrived at ``first_at``.
    """

    def __init__(self, first_at: float | None = None) -> None:
        self.first_at = first_at

    def __call__(self, number: int, frame: object) -> None:
        """Handle a signal."""
        if not is_duplicate(self.first_at):
            exit_for(number)


def is_default_action(handler: object) -> bool:
    """Return whether a signal handler is ``SIG_DFL`` or stands in for it."""
    return handler == signal.SIG_DFL or isinstance(handler, DefaultAction)


def default_action(first_at: float | None = None) -> DefaultAction | signal.Handlers:
    """Return a handler that ends this process: ``SIG_DFL`` where it works, since it also ends a blocked C function."""
    return DefaultAction(first_at) if os.getpid() == 1 else signal.SIG_DFL


def exit_on_sigterm() -> None:
    """Make SIGTERM end a command that runs as PID 1, as it ends any other process."""
    if os.getpid() == 1 and can_handle_signals() and signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
        signal.signal(signal.SIGTERM, DefaultAction())
