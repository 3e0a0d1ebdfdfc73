"""Fork hooks that keep a child process from inheriting this package's signal handlers, sockets, locks and counters.

``multiprocessing``, process pools and prefork servers fork without ``exec``, so close-on-exec does not help. Code that
holds one of these resources therefore registers it here, for the hooks to handle. Nothing in this module has an effect
on platforms without ``fork``.

uWSGI and other hosts fork from C, where Python's hooks do not run. So code calls :func:`notice_fork` before it uses
registered state, which resets that state if the process ID has changed. Signal handlers and descriptors are then left
alone: the child has been running for a while, and may be using them or have reused their numbers.
"""

from __future__ import annotations

import os
import signal
import threading
from contextlib import suppress
from os import getpid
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
_functions: Final[list[Callable[[], object]]] = []
_process_id = getpid()
"""The process to which the registered state belongs."""
_reset_locks: Final[dict[int, threading.RLock]] = {}
"""By process ID, because a lock of the parent may have been held during the fork."""
_resetting: Final[set[int]] = set()


def notice_fork() -> None:
    """Reset the registered state if this process was forked without Python's hooks. Other threads wait for that."""
    global _process_id
    current = getpid()
    if current == _process_id:
        return
    with _reset_locks.setdefault(current, threading.RLock()):
        if current == _process_id or current in _resetting:  # done by another thread, or called by a reset
            return
        try:
            _resetting.add(current)
            _reset_state()
            _process_id = current
        finally:
            _resetting.discard(current)


def call_in_child(function: Callable[[], object]) -> None:
    """Call ``function()`` in every forked child. For module-level state: it cannot be unregistered."""
    notice_fork()
    _functions.append(function)


def call_with_signal_reset(function: Callable[[], object]) -> None:
    """Call ``function()`` in every forked child whose signal handlers are reset."""
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(after_in_child=function)


def reset_in_child(owner: Owner, reset: Callable[[Owner], object]) -> None:
    """Call ``reset(owner)`` in every forked child, in the order of registration. ``owner`` is referenced weakly."""
    notice_fork()
    _resets[owner] = reset


def close_in_child(holder: HasDescriptor) -> None:
    """Drop a forked child's copy of a socket or locked file, which would keep it open after the parent has closed it.

    ``holder`` is referenced weakly.
    """
    _descriptors.add(holder)


def fork_safe_lock() -> threading.RLock:
    """Return a module-level reentrant lock that is free in a forked child, even if another thread held it.

    Call :func:`notice_fork` before taking it. Code that runs for a channel or server need not: opening that has.
    """
    notice_fork()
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


def _reset_state() -> None:
    for lock in _locks:
        if lock.acquire(blocking=False):
            lock.release()
        else:
            lock._at_fork_reinit()  # noqa: SLF001 - what the standard library does with its own locks
    for function in _functions:
        function()
    for owner, reset in list(_resets.items()):
        reset(owner)


def _after_fork_in_child() -> None:
    global _process_id
    # An earlier hook of the program may have used the library, which then noticed the fork.
    is_reset = _process_id == getpid() and _process_id in _reset_locks
    _process_id = getpid()
    try:
        _reset_signals()
        _drop_descriptors()
        if not is_reset:
            _reset_state()
    finally:
        _unblock_signals()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_block_signals, after_in_parent=_unblock_signals, after_in_child=_after_fork_in_child)
