"""Fork hooks that keep a child process from inheriting this package's signal handlers, sockets, locks and counters.

``multiprocessing``, process pools and prefork servers fork without ``exec``, so close-on-exec does not help. Code that
holds one of these resources therefore registers it here, for the hooks to handle. Nothing in this module has an effect
on platforms without ``fork``.
"""

from __future__ import annotations

import os
import signal
import threading
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeVar
from weakref import WeakKeyDictionary, WeakSet

if TYPE_CHECKING:
    from collections.abc import Callable


Owner = TypeVar("Owner")


class HasDescriptor(Protocol):
    """A socket or an open file."""

    def fileno(self) -> int:
        """Return the file descriptor, or -1 after it was closed."""


_descriptors: Final[WeakSet[HasDescriptor]] = WeakSet()
_resets: Final[WeakKeyDictionary[Any, Callable[[Any], object]]] = WeakKeyDictionary()
_locks: Final[list[Any]] = []
_handlers: Final[dict[int, tuple[Any, Any]]] = {}
"""For each signal, the handler that this package installed and the handler that a child gets instead."""
_forking: Final = threading.local()


def call_in_child(function: Callable[[], object]) -> None:
    """Call ``function()`` in every forked child. For module-level state: it cannot be unregistered."""
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(after_in_child=function)


def reset_in_child(owner: Owner, reset: Callable[[Owner], object]) -> None:
    """Call ``reset(owner)`` in every forked child. ``owner`` is referenced weakly."""
    _resets[owner] = reset


def close_in_child(holder: HasDescriptor) -> None:
    """Drop a forked child's copy of a socket or locked file, which would keep it open after the parent has closed it.

    ``holder`` is referenced weakly.
    """
    _descriptors.add(holder)


def fork_safe_lock() -> threading.RLock:
    """Return a module-level reentrant lock that is free in a forked child, even if another thread held it."""
    lock = threading.RLock()
    _locks.append(lock)
    return lock


def reset_signal_in_child(number: int, handler: Any = None) -> None:
    """Replace the handler that was just installed for a signal in forked children: by ``handler``, or Python's default.

    No effect once the signal has another handler.
    """
    if handler is None:
        handler = signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL
    _handlers[number] = signal.getsignal(number), handler


def _handled_signals() -> list[int]:
    return [number for number, (ours, _) in list(_handlers.items()) if signal.getsignal(number) is ours]


def _block_signals() -> None:
    # A terminate() right after the fork must stay pending until the child has its own handlers.
    numbers = _handled_signals()
    if numbers:
        _forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, numbers)


def _unblock_signals() -> None:
    mask = vars(_forking).pop("mask", None)
    if mask is not None:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _reset_signals() -> None:
    for number in _handled_signals():
        signal.set_wakeup_fd(-1)  # it leads to the parent's event loop
        signal.signal(number, _handlers[number][1])
    _handlers.clear()


def _drop_descriptors() -> None:
    numbers = [number for holder in _descriptors if (number := holder.fileno()) >= 0]
    _descriptors.clear()
    if numbers:
        # Overwritten instead of closed: the objects still own their numbers, and close them when they are collected.
        with suppress(OSError), open(os.devnull, "rb", buffering=0) as null:
            for number in numbers:
                os.dup2(null.fileno(), number, inheritable=False)


def _after_fork_in_child() -> None:
    try:
        _reset_signals()
        _drop_descriptors()
        for lock in _locks:
            if lock.acquire(blocking=False):
                lock.release()
            else:
                lock._at_fork_reinit()  # noqa: SLF001 - what the standard library does with its own locks
        for owner, reset in list(_resets.items()):
            reset(owner)
    finally:
        _unblock_signals()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_block_signals, after_in_parent=_unblock_signals, after_in_child=_after_fork_in_child)
