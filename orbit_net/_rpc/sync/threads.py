"""Starts the background thread of the blocking API: a native one, or a greenlet under gevent or eventlet.

Everything in :mod:`threading` is looked up when it is used, because gevent or eventlet may patch :mod:`threading` after
this module is imported.
"""

from __future__ import annotations

import _thread
import inspect
import selectors
import socket
import sys
import threading
import time
from collections import deque
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any, Final

import anyio

from orbit_net._base.aio.backend import asyncio_module, attach_asyncio, detach_asyncio, running_loop
from orbit_net._base.aio.green import has_green_threads
from orbit_net._base.aio.threads import green_loops, has_own_executor, run_lookup
from orbit_net._base.aio.user_errors import is_from_signal_handler
from orbit_net._base.fork import notice_fork
from orbit_net._rpc.sync.prefork import IdleSelector, is_uwsgi_master

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator


_WAIT_SLICE: Final = 0.1
"""Seconds per lock wait. An exception from another thread is noticed only between two waits. So is Ctrl-C on Windows,
or if the wait starts at the same moment.
"""
_POLL: Final = 0.002
"""Seconds between two checks by a greenlet that waits for a native thread."""
_MAX_WORKERS: Final = 32


def is_starting() -> bool:
    """Return whether this thread is still in its start-up code, where a finalizer may run while its starter waits."""
    starting = getattr(threading, "_limbo", ())
    frame = inspect.currentframe() if starting else None
    while frame is not None and frame.f_back is not None:
        frame = frame.f_back
    thread = None if frame is None else frame.f_locals.get("self")
    return isinstance(thread, threading.Thread) and thread in starting


class Threads:
    """The kind of threads and locks that the process had when this was created. An event loop keeps to one kind."""

    def __init__(self) -> None:
        self.is_green = has_green_threads()
        """Whether the threads are greenlets."""
        self._start = _thread.start_new_thread
        self._frozen = False
        self._idle_selector: IdleSelector | None = None
        self._helpers: set[int] = set()
        self._never = threading.Lock()
        self._never.acquire()
        self.new_lock: Callable[[], threading.Lock] = threading.Lock
        self.get_ident: Callable[[], int] = threading.get_ident

    @property
    def native(self) -> bool:
        """Whether the process has only native threads, as it had when this was created."""
        return not (self.is_green or has_green_threads())

    def start(self, function: Callable[..., object], *args: Any) -> None:
        """Run ``function(*args)`` in a daemon thread. Raises :class:`RuntimeError` if none can be started."""
        if not self.native:
            # Thread.start() would switch greenlets, and start the other kind if patching came later.
            self._start(function, args)
        else:
            threading.Thread(target=self._run, args=(function, args), name="orbit_net.sync", daemon=True).start()

    def _run(self, function: Callable[..., object], args: tuple[Any, ...]) -> None:
        function(*args)
        if has_green_threads():
            # Patched meanwhile: threading no longer knows this thread, and would raise KeyError at its end.
            self._never.acquire()

    def start_indirectly(self, function: Callable[[], object], failed: Callable[[RuntimeError], object]) -> None:
        """Like :meth:`start`, but unlike ``Thread.start`` safe for a caller that may be interrupted anywhere."""

        def start() -> None:
            try:
                self.start(function)
            except RuntimeError as error:
                failed(error)

        try:
            self._start(start if self.native else function, ())
        except RuntimeError as error:
            if is_from_signal_handler(error):
                raise
            failed(error)

    def is_helper(self) -> bool:
        """Return whether this is a thread of the loop's executor, outside the application's jobs."""
        return bool(self._helpers) and self.get_ident() in self._helpers

    def acquire(self, lock: threading.Lock, timeout: float = inf, unless: Callable[[], object] = bool) -> bool:
        """Wait for a lock of :attr:`new_lock`, while signal handlers and other greenlets run.

        Return False on timeout, or once ``unless()`` is true, which is checked a few times per second.
        """
        polling = not self.is_green and has_green_threads()
        step, deadline = _POLL if polling else _WAIT_SLICE, time.monotonic() + timeout
        while (step := min(step, deadline - time.monotonic())) > 0 and not unless():
            if lock.acquire(blocking=False) if polling else lock.acquire(timeout=step):
                self.prepare_for_fork()
                return True
            if polling:
                time.sleep(step)
        return lock.acquire(blocking=False)

    def prepare_for_fork(self) -> None:
        """In uWSGI's master, wait until the event loop is idle: see :mod:`prefork`."""
        if self._idle_selector is not None:
            self._idle_selector.wait_until_idle()

    def run_loop(self, main: Callable[[], Awaitable[None]]) -> None:
        """Run ``main()`` on a new asyncio event loop in this thread."""

        async def with_executor() -> None:
            running_loop().set_default_executor(_Executor(self._start, self._helpers, self.get_ident))
            has_own_executor.set(True)
            await main()

        if not self.is_green:
            # Not the application's loop policy, which may give a loop that is shared or patched.
            factory = (
                asyncio_module().ProactorEventLoop if sys.platform == "win32" else asyncio_module().SelectorEventLoop
            )
            if is_uwsgi_master():
                self._idle_selector = IdleSelector()
                factory = partial(factory, self._idle_selector)
            anyio.run(with_executor, backend_options={"loop_factory": factory})
            return
        outer = _LoopState()
        loop = None
        try:
            loop = self._green_loop(outer)
            green_loops[loop] = outer.restored
            anyio.run(with_executor, backend_options={"loop_factory": lambda: loop})
        finally:
            green_loops.pop(loop, None)
            outer.restore()

    def freeze(self) -> None:
        """Never run the event loop again: unlike a native thread, a greenlet lives on in a forked child."""
        self._frozen = True

    def _green_loop(self, outer: _LoopState) -> Any:
        """Return an event loop that is the running one only between its waits, when no other greenlet runs."""
        selector = selectors.DefaultSelector()
        select = selector.select

        def hidden_select(timeout: float | None = None) -> Any:
            with outer.restored():
                try:
                    ready = select(timeout)
                    if timeout == 0:
                        time.sleep(0)  # a busy loop must not starve the other greenlets
                    return ready
                finally:
                    notice_fork()
                    if self._frozen:
                        self._never.acquire()

        selector.select = hidden_select  # type: ignore[method-assign]
        return asyncio_module().SelectorEventLoop(selector)


class _LoopState:
    """Asyncio's state of the native thread, which all its greenlets share. Creating this takes it from the thread."""

    def __init__(self) -> None:
        self._take()

    def _take(self) -> None:
        self._hooks = sys.get_asyncgen_hooks()
        self._loop, self._task = detach_asyncio()

    def restore(self) -> None:
        """Give the state back to the thread."""
        sys.set_asyncgen_hooks(*self._hooks)
        attach_asyncio(self._loop, self._task)

    @contextmanager
    def restored(self) -> Iterator[None]:
        """Swap this state with the thread's for the duration of the block."""
        inner = _LoopState()
        self.restore()
        try:
            yield
        finally:
            self._take()
            inner.restore()


def _is_lookup(function: object) -> bool:
    return function is run_lookup or function is socket.getaddrinfo


class _Executor(ThreadPoolExecutor):
    """Runs name lookups and other jobs in threads that end as soon as no job is left.

    The standard pool, from which asyncio requires it to derive, rejects jobs once the main thread has ended. Its idle
    threads also fail when they end after patching, or as greenlets in a forked child.
    """

    def __init__(self, start: Callable[..., object], helpers: set[int], get_ident: Callable[[], int]) -> None:
        super().__init__()
        self._helpers = helpers
        """The threads whose work a call may be waiting for."""
        self._get_ident = get_ident
        self._start = start
        self._jobs: deque[tuple[Future[Any], partial[Any]]] = deque()
        self._workers = 0
        self._lock = threading.Lock()

    def submit(self, function: Callable[..., Any], /, *args: Any, **options: Any) -> Future[Any]:
        """Run the job in another thread, or in this one if none can be started."""
        future: Future[Any] = Future()
        with self._lock:
            # A lookup does not wait behind the jobs of interceptors and handlers.
            is_lookup = _is_lookup(function)
            self._jobs.insert(0 if is_lookup else len(self._jobs), (future, partial(function, *args, **options)))
            if self._workers >= (2 * _MAX_WORKERS if is_lookup else _MAX_WORKERS):
                return future
            self._workers += 1
        try:
            self._start(self._work, ())
        except RuntimeError:  # Python 3.12 starts no thread in an atexit hook
            self._work()
        return future

    def _work(self) -> None:
        ident = self._get_ident()
        self._helpers.add(ident)
        while True:
            with self._lock:
                is_extra = self._workers > _MAX_WORKERS
                if not self._jobs or (is_extra and not _is_lookup(self._jobs[0][1].func)):
                    self._workers -= 1
                    break
                future, job = self._jobs.popleft()
            if future.set_running_or_notify_cancel():
                try:
                    future.set_result(self._run(job, ident))
                except BaseException as error:  # noqa: BLE001 - the future carries it
                    future.set_exception(error)
        self._helpers.discard(ident)

    def _run(self, job: partial[Any], ident: int) -> Any:
        if not _is_lookup(job.func):
            self._helpers.discard(ident)
        try:
            return job()
        finally:
            self._helpers.add(ident)
