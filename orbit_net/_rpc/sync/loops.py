"""The event loops that run the blocking calls of :mod:`orbit_net.sync` in this process.

This module chooses the loop for each caller. It also stops the loops when the program exits, and abandons them in the
child of a fork.

Nearly all calls use the main loop. But a call would deadlock if it waited for the main loop from that loop's own
thread, or from a thread for which that loop is waiting. Such a call uses an additional loop. For example, the caller
may be:

- an interceptor, which runs in the loop's thread;
- a finalizer, which runs in whichever thread the garbage collector interrupts.

The servers of the grpcio adapter have a further loop of their own, except under gevent or eventlet.

A finalizer in the event loop's thread still delays all other calls. It can also deadlock, if it needs a lock that
another thread holds during a blocking call. So the library keeps most finalizers out of that thread: when a garbage
collection is nearly due, a calling thread runs the collection itself.

A finalizer can also run in the middle of an import. If it makes a blocking call, the import cannot finish until that
call returns. An event loop that needed the same module would then deadlock. So the background event loops import no
module during an ordinary call.

Limits
------

- Deadlines: If a handler runs a function through ``to_thread``, that function's calls inherit the handler's deadline.
- An exception that another thread raises in the caller's thread: It interrupts the caller and cancels its call within
  0.1 s.
- Request iterables: They may block. A client-streaming call iterates in the calling thread. A bidirectional call
  iterates in a thread of its own.
- Exit: Calls work in ``atexit`` hooks, and in threads that still run while the process exits. After the last hook,
  calls raise ``ConfigurationError``.
- Exit on Python 3.12: A bidirectional call in an ``atexit`` hook cannot take an iterable of requests. Early 3.12
  releases start no thread there, so the first call of a process or forked child raises ``ConfigurationError``.
- The calls of a finalizer in the loop's thread use a second event loop and a separate connection.
- Such a finalizer gets ``ConfigurationError`` if it waits for a call that was already open, or calls a server that runs
  on the blocked event loop. Under gevent, it gets that error for any call.
"""

from __future__ import annotations

import atexit
import sys
import threading
from contextlib import suppress
from importlib import import_module
from typing import TYPE_CHECKING, Final

import anyio.lowlevel

from orbit_net._base.fork import call_in_child, notice_fork
from orbit_net._base.log.filter import avoid_locked_handlers
from orbit_net._rpc.sync.loop_thread import LoopThread, current_loop, running
from orbit_net._rpc.sync.threads import Threads, is_starting
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Callable

MAIN: Final = 0
_SERVERS: Final = -1
_MAX_LOOPS: Final = 8
_IN_BROWSER: Final = sys.platform == "emscripten"

# A finalizer may call while its thread is importing, and the loop would then wait for that import. So everything
# that a call needs is imported here.
for _name in ("anyio._backends._asyncio", "encodings.idna"):
    with suppress(ImportError):
        import_module(_name)

_loops: Final[dict[tuple[int, int], LoopThread]] = {}
"""By number and generation. A loop that has failed stays, and the next generation replaces it."""
_inherited: Final[list[LoopThread]] = []
"""The loops of parent processes. Kept alive, because collecting their connections would send GOAWAY on sockets that
belong to the parent.
"""
_has_ended = False


def numbered(number: int) -> LoopThread:
    """Return one of this process's loops. Its thread starts on first use, and again after a fork."""
    loop = _loops.get((number, 0))
    if loop is not None and not loop.abandoned:  # hot path: each check for a fork is a system call
        return loop
    notice_fork()
    generation = 0
    while (loop := _loops.get((number, generation))) is not None and loop.abandoned:
        generation += 1
    if loop is not None:
        return loop
    if _has_ended or sys.is_finalizing():
        raise ConfigurationError("there is no event loop for a blocking call: the program is exiting")
    return _loops.setdefault((number, generation), _new_loop())


def _new_loop() -> LoopThread:
    if _IN_BROWSER:
        from orbit_net._rpc.sync.browser import BrowserLoop  # noqa: PLC0415 - only for Pyodide

        return BrowserLoop()
    return LoopThread()


def current_threads() -> Threads:
    """Return the kind of threads and locks that the process has now."""
    return numbered(MAIN).threads if _IN_BROWSER else Threads()


def loop_thread() -> LoopThread:
    """Return the first loop that the calling thread can wait for. Raises :class:`ConfigurationError`."""
    for number in range(MAIN + is_starting(), _MAX_LOOPS):
        loop = numbered(number)
        if loop.can_be_awaited() and not loop.threads.is_helper():
            return loop
        if loop.threads.is_green or _IN_BROWSER:
            loop.check_caller()
            return loop
    raise ConfigurationError(f"blocking calls are nested more than {_MAX_LOOPS} deep, as by an interceptor that calls")


def server_loop() -> LoopThread:
    """Return the loop of grpcio's servers. It waits for the locks of their thread pools, so it must not run calls."""
    main = numbered(MAIN)
    return main if main.threads.is_green else numbered(_SERVERS)


def _thread_starter() -> Callable[..., object] | None:
    loop = current_loop()
    return None if loop is None or _IN_BROWSER else loop.threads.start


class _Exit:
    """Ends the loops after all ``atexit`` hooks, since any of them may make calls: that of :mod:`logging` does.

    No hook can ask to run last. But CPython releases the hooks after it has called them all, while threads still run.
    """

    _exiting = False

    def __call__(self) -> None:
        if sys.implementation.name == "cpython":
            self._exiting = True
        else:
            _end()
            _loops.clear()  # a later hook starts another loop, in which its channel connects again

    def __del__(self) -> None:
        global _has_ended
        if self._exiting:
            _has_ended = True
            _end()


def _end() -> None:
    notice_fork()
    with suppress(KeyboardInterrupt):  # a second Ctrl-C skips the graceful close
        for key in sorted(_loops.copy()):
            _loops[key].end()


def _start_before_exit() -> None:
    with suppress(ConfigurationError):
        numbered(MAIN).run(anyio.lowlevel.checkpoint)


def _after_fork() -> None:
    for loop in _loops.values():
        _inherited.append(loop)
        loop.threads.freeze()
        loop.abandon("the event loop belongs to the parent of this forked process; start a new call")
    _loops.clear()
    running.clear()


avoid_locked_handlers(_thread_starter)
atexit.register(_Exit())
call_in_child(_after_fork)
if sys.version_info[:2] == (3, 12):
    # This version starts no thread in an atexit hook, where a program may make its first call.
    with suppress(RuntimeError):  # imported while the program exits
        threading._register_atexit(_start_before_exit)  # type: ignore[attr-defined]  # noqa: SLF001
