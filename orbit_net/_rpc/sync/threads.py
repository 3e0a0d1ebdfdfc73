"""Starts the background thread of the blocking API: a native one, or a greenlet under gevent or eventlet.

Everything in :mod:`threading` is looked up when it is used, because patching may come after this module's import.
"""

from __future__ import annotations

import _thread
import selectors
import sys
import threading
import time
from collections import deque
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import anyio

from orbit_net._base.aio.backend import asyncio_module, attach_asyncio, detach_asyncio, running_loop

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator


_WAIT_SLICE: Final = 0.1
"""Seconds per lock wait in the main thread. Ctrl-C does not interrupt a wait that starts at the same moment, or any
wait on Windows; it is then noticed between two waits.
"""
_POLL: Final = 0.002
"""Seconds between two checks by a greenlet that waits for a native thread."""
_MAX_WORKERS: Final = 32


def _is_patched() -> bool:
    gevent, eventlet = sys.modules.get("gevent.monkey"), sys.modules.get("eventlet.patcher")
    return bool(
        (gevent and gevent.is_module_patched("threading")) or (eventlet and eventlet.is_monkey_patched("thread"))
    )


def is_anything_patched() -> bool:
    """Return whether gevent or eventlet has patched any module. Their selectors and sockets belong to one thread."""
    gevent, eventlet = sys.modules.get("gevent.monkey"), sys.modules.get("eventlet.patcher")
    return bool((gevent and gevent.is_anything_patched()) or (eventlet and eventlet.already_patched))


class Threads:
    """The kind of threads and locks that the process had when this was created. An event loop keeps to one kind."""

    def __init__(self) -> None:
        self._green = _is_patched()
        self._start = _thread.start_new_thread
        self._frozen = False
        self._never = threading.Lock()
        self._never.acquire()
        self.new_lock: Callable[[], threading.Lock] = threading.Lock
        self.get_ident: Callable[[], int] = threading.get_ident

    @property
    def native(self) -> bool:
        """Whether the process has only native threads, as it had when this was created."""
        return not (self._green or _is_patched())

    def start(self, function: Callable[..., object], *args: Any) -> None:
        """Run ``function(*args)`` in a daemon thread. Raises :class:`RuntimeError` if none can be started."""
        if not self.native:
            # Thread.start() would switch greenlets, and start the other kind if patching came later.
            self._start(function, args)
        else:
            threading.Thread(target=self._run, args=(function, args), name="orbit_net.sync", daemon=True).start()

    def _run(self, function: Callable[..., object], args: tuple[Any, ...]) -> None:
        function(*args)
        if _is_patched():
            # Patched meanwhile: threading no longer knows this thread, and would raise KeyError at its end.
            self._never.acquire()

    def acquire(self, lock: threading.Lock, timeout: float | None = None) -> bool:
        """Wait for a lock of :attr:`new_lock`, while signal handlers and other greenlets run. False on timeout."""
        polling = not self._green and _is_patched()
        main = self.get_ident() == threading.main_thread().ident  # signals go to the main thread only
        step = _POLL if polling else _WAIT_SLICE if main else threading.TIMEOUT_MAX if timeout is not None else -1
        deadline = None if timeout is None else time.monotonic() + timeout
        while True:
            if deadline is not None:
                step = min(step, deadline - time.monotonic())
                if step <= 0:
                    return lock.acquire(blocking=False)
            if lock.acquire(blocking=False) if polling else lock.acquire(timeout=step):
                return True
            if polling:
                time.sleep(step)

    def run_loop(self, main: Callable[[], Awaitable[None]], new_loop: Callable[[], Any] | None = None) -> None:
        """Run ``main()`` on a new asyncio event loop in this thread. Native threads get it from ``new_loop()``."""

        async def with_executor() -> None:
            running_loop().set_default_executor(_Executor(self._start))
            await main()

        if not self._green:
            anyio.run(with_executor, backend_options={"loop_factory": new_loop})
            return
        outer = _LoopState()
        try:
            anyio.run(with_executor, backend_options={"loop_factory": lambda: self._green_loop(outer)})
        finally:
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


class _Executor(ThreadPoolExecutor):
    """Runs name lookups and other jobs in threads that end as soon as no job is left.

    The standard pool, from which asyncio requires it to derive, rejects jobs once the main thread has ended. Its idle
    threads also fail when they end after patching, or as greenlets in a forked child.
    """

    def __init__(self, start: Callable[..., object]) -> None:
        super().__init__()
        self._start = start
        self._jobs: deque[tuple[Future[Any], Callable[[], Any]]] = deque()
        self._workers = 0
        self._lock = threading.Lock()

    def submit(self, function: Callable[..., Any], /, *args: Any, **options: Any) -> Future[Any]:
        """Run the job in another thread, or in this one if none can be started."""
        future: Future[Any] = Future()
        with self._lock:
            self._jobs.append((future, partial(function, *args, **options)))
            if self._workers == _MAX_WORKERS:
                return future
            self._workers += 1
        try:
            self._start(self._work, ())
        except RuntimeError:  # Python 3.12 starts no thread in an atexit hook
            self._work()
        return future

    def _work(self) -> None:
        while True:
            with self._lock:
                if not self._jobs:
                    self._workers -= 1
                    return
                future, job = self._jobs.popleft()
            if future.set_running_or_notify_cancel():
                try:
                    future.set_result(job())
                except BaseException as error:  # noqa: BLE001 - the future carries it
                    future.set_exception(error)
