"""Runs the library's blocking work in threads. That of a call, such as a name lookup, also runs at interpreter exit.

The rule: this work never uses up the application's threads, and never waits for them. Those are the tokens of anyio's
or trio's default limiter, and the workers of asyncio's default executor. All of them may be waiting for our calls. So
each kind of work has a limit of its own, and ruff rejects ``anyio.to_thread`` in the rest of the package.

========================= ========================================== ======================= ======================
Function                  Work                                       Limit per event loop    On cancellation
========================= ========================================== ======================= ======================
:func:`run_provider`      the application's credentials functions    per provider, and total abandons the thread
:func:`run_to_completion` files, logs and storages                   one for all             waits for the thread
:func:`run_limited`       the requests of an SQL store               the caller's            abandons the thread
:func:`run_apart`         name lookups, the first load of TLS files  one for all             abandons the thread
========================= ========================================== ======================= ======================

The first three borrow anyio's worker threads, though not its tokens. Only in those can the application's code use
``anyio.from_thread`` or ``trio.from_thread`` without a token, and they are reused. The frequent writes of a log have
a thread of their own: see :mod:`.writer_thread`.

The blocking API's event loops keep a limit of 40 threads for each credentials function. Cancellation waits for work on
files that has started. asyncio's own cancellation, as by ``asyncio.timeout()``, waits at most 10 s.
"""

from __future__ import annotations

import sys
from contextlib import closing, suppress
from contextvars import copy_context
from threading import Event, Lock, Thread
from time import monotonic
from types import MethodType, coroutine
from typing import TYPE_CHECKING, Any, Final, TypeVar
from weakref import WeakValueDictionary

import anyio.to_thread
from anyio.lowlevel import RunVar

from orbit_net._base.aio.backend import current_backend, loop_caller, running_loop
from orbit_net._base.fork import call_in_child, notice_fork

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Generator
    from concurrent.futures import Executor
    from contextlib import AbstractContextManager

Result = TypeVar("Result")

_MAX_THREADS: Final = 64
"""Threads of :func:`run_apart` that the tasks of one event loop wait for."""
_DEFAULT_THREADS: Final = 40
"""The default limit of anyio and trio. :func:`run_to_completion` always has that many threads; a node needs few."""
_MAX_STALLED_PROVIDERS: Final = 16
"""Providers that can all be at their limit before any other has to wait: more than a program has token services.

This bounds the threads of a program that makes a new function for each call.
"""
_FINISH_TIMEOUT: Final = 10.0
"""Seconds that :func:`run_to_completion` delays asyncio's cancellation: enough for a slow disk, but not a hung one."""
has_own_executor: Final[RunVar[bool]] = RunVar("has_own_executor", False)
"""Whether the running event loop and its default executor are those of the blocking API."""
green_loops: Final[dict[object, Callable[[], AbstractContextManager[None]]]] = {}
"""The blocking API's event loops that run in a greenlet, each with a block that hides it from the other greenlets."""


def submit_from_loop(executor: Executor, function: Callable[..., object], *args: object) -> None:
    """Submit a job. Under gevent or eventlet, a new worker runs it before ``submit`` returns, on the same thread."""
    hidden = green_loops.get(running_loop()) if green_loops else None
    if hidden is None:
        executor.submit(function, *args)
    else:
        with hidden():
            executor.submit(function, *args)


def run_lookup(function: Callable[[], Result]) -> Result:
    """Call ``function()``. As the job of that executor, this marks a name lookup."""
    return function()


# --- limits ---


class _Limits:
    """The thread limits of one event loop."""

    def __init__(self) -> None:
        self.apart = anyio.Semaphore(_MAX_THREADS)
        self.files = anyio.CapacityLimiter(_DEFAULT_THREADS)
        self.all_providers = anyio.CapacityLimiter(1)
        self.providers: WeakValueDictionary[object, _ProviderLimit] = WeakValueDictionary()
        """By identity. Each entry lasts while its provider has calls or threads."""


_limits: Final[RunVar[_Limits]] = RunVar("thread_limits")


def _current_limits() -> _Limits:
    limits = _limits.get(None)
    if limits is None:
        limits = _Limits()
        _limits.set(limits)
    return limits


def _application_limit() -> float:
    """Return how many threads the application allows itself. It may have changed that for the sake of its providers."""
    return max(anyio.to_thread.current_default_thread_limiter().total_tokens, 1)


class _ProviderLimit:
    """The threads of one provider, which also count towards those of all providers.

    The tokens are not left to anyio, which before 4.17 returns those of an abandoned thread on asyncio.
    """

    def __init__(self, provider: object, all_providers: anyio.CapacityLimiter) -> None:
        self._provider = provider  # keeps its ID in use
        self._own = anyio.CapacityLimiter(1)
        self._all = all_providers

    async def acquire(self, job: object) -> None:
        """Wait until ``job`` may have a thread."""
        threads = _application_limit()
        self._own.total_tokens = threads
        # An application may have lowered its limit to protect something that its providers share, such as a pool.
        self._all.total_tokens = threads if threads < _DEFAULT_THREADS else threads * _MAX_STALLED_PROVIDERS
        await _borrow(self._own, job)
        try:
            await _borrow(self._all, job)
        except BaseException:
            self._own.release_on_behalf_of(job)
            raise

    def release(self, job: object) -> None:
        """Return the tokens of ``job``."""
        self._all.release_on_behalf_of(job)
        self._own.release_on_behalf_of(job)


async def _borrow(limiter: anyio.CapacityLimiter, job: object) -> None:
    try:
        limiter.acquire_on_behalf_of_nowait(job)  # saves each signed call an iteration of the event loop
    except anyio.WouldBlock:
        pass
    else:
        return
    await limiter.acquire_on_behalf_of(job)


def _limit_of(provider: object) -> _ProviderLimit:
    # A provider need not be hashable, and each access to a method makes a new object.
    key = (id(provider.__self__), id(provider.__func__)) if isinstance(provider, MethodType) else id(provider)
    limits = _current_limits()
    limit = limits.providers.get(key)
    if limit is None:
        limit = limits.providers[key] = _ProviderLimit(provider, limits.all_providers)
    return limit


# --- running ---


async def run_provider(provider: object, function: Callable[[], Result]) -> Result:
    """Call ``function()``, which calls ``provider``, in a worker thread, or in this one if none can be started.

    A provider has as many threads as the application's default limiter allows. Cancellation abandons the thread, which
    counts until ``function`` returns.
    """
    limit = _limit_of(provider)
    call_soon = current_backend().call_soon
    job = object()
    claimed = Lock()  # by the thread when it starts, or by the caller when it leaves before that
    left = Lock()  # by the first of the two to finish. The second returns the tokens.

    def run() -> tuple[Result]:
        if not claimed.acquire(blocking=False):
            raise RuntimeError("the caller was cancelled before its thread started")
        try:
            return (function(),)  # trio would reject a coroutine as the result
        finally:
            if not left.acquire(blocking=False):
                with suppress(RuntimeError):  # the event loop has closed
                    call_soon(limit.release, job)

    await limit.acquire(job)
    try:
        [result] = await run_limited(anyio.CapacityLimiter(1), run)
        return result
    except RuntimeError:  # Python 3.12 starts no thread in an atexit hook
        if claimed.locked():
            raise
    finally:
        if claimed.acquire(blocking=False) or not left.acquire(blocking=False):
            limit.release(job)
    return function()


async def run_limited(limiter: anyio.CapacityLimiter, function: Callable[..., Result], *args: object) -> Result:
    """Call a function in a worker thread, with a token of ``limiter``. Cancellation abandons the thread."""
    notice_fork()
    return await anyio.to_thread.run_sync(function, *args, abandon_on_cancel=True, limiter=limiter)


async def run_to_completion(function: Callable[..., Result], *args: object) -> Result:
    """Call a function that uses files in a worker thread. Cancellation waits for it, or keeps it from starting.

    An abandoned thread would create and lock files after their owner has closed. A cancel scope takes effect only after
    this has returned. ``asyncio.timeout()`` and Ctrl-C are raised from here, after at most :data:`_FINISH_TIMEOUT`.
    """
    claimed = Lock()  # by the thread when it starts, or by the caller when it leaves before that
    ended = Event()

    def run() -> Result:
        if not claimed.acquire(blocking=False):
            raise RuntimeError("the caller was cancelled before its thread started")
        try:
            return function(*args)
        finally:
            ended.set()

    notice_fork()
    limiter = _current_limits().files
    limiter.total_tokens = max(_application_limit(), _DEFAULT_THREADS)
    work = anyio.to_thread.run_sync(run, limiter=limiter)
    is_trio = current_backend().asyncio_task is None
    try:
        return await (work if is_trio else _closed_on_cancellation(work))
    except anyio.get_cancelled_exc_class():
        if not claimed.acquire(blocking=False):
            await wait_for_thread(ended)
        raise


async def wait_for_thread(ended: Event) -> None:
    """Wait for a thread's event, through any further cancellations, for at most :data:`_FINISH_TIMEOUT`."""
    deadline = monotonic() + _FINISH_TIMEOUT
    with anyio.CancelScope(shield=True):
        while not ended.is_set() and monotonic() < deadline:
            with suppress(anyio.get_cancelled_exc_class()):  # the caller raises the first one
                await run_apart(lambda: ended.wait(deadline - monotonic()))


async def run_cleanup(function: Callable[[], object]) -> None:
    """Like :func:`run_to_completion`, for a function that closes files: no cancellation keeps it from starting."""
    has_started = False

    def run() -> None:
        nonlocal has_started
        has_started = True
        function()

    with anyio.CancelScope(shield=True):
        try:
            await run_to_completion(run)
        except anyio.get_cancelled_exc_class():  # asyncio's own, which ignores the shield
            if not has_started:
                await run_cleanup(function)
            raise


@coroutine
def _closed_on_cancellation(work: Coroutine[Any, Any, Result]) -> Generator[Any, None, Result]:
    """On asyncio, await ``work``, but close it instead of raising the task's exception inside it.

    From 4.17 on, anyio's ``run_sync`` catches asyncio's own cancellation, and waits for its thread without a limit.
    ``abandon_on_cancel`` would need a shield around it, which hides the caller's scopes from ``check_cancelled()``.
    """
    with closing(work):
        while True:
            try:
                awaited = work.send(None)
            except StopIteration as end:
                result: Result = end.value
                return result
            yield awaited


async def run_apart(function: Callable[[], Result]) -> Result:
    """Call ``function()`` in a new daemon thread, which cancellation abandons, or in this one if none can start."""
    done, call_soon = anyio.Event(), loop_caller()
    results: list[Result] = []
    errors: list[BaseException] = []

    def run() -> None:
        try:
            results.append(function())
        except BaseException as error:  # noqa: BLE001 - raised in the task
            errors.append(error)
        with suppress(RuntimeError):  # the event loop has closed
            call_soon(done.set)

    async with _current_limits().apart:
        try:
            Thread(target=copy_context().run, args=(run,), name="orbit_net.connect", daemon=True).start()
        except RuntimeError:  # Python 3.12 starts no thread in an atexit hook
            run()
        await done.wait()
    if errors:
        raise errors.pop()
    return results[0]


async def look_up_apart(function: Callable[[], Result]) -> Result:
    """Call a function that looks up a name: as :func:`run_apart` does, or in the executor of the blocking API."""
    if has_own_executor.get():
        with suppress(RuntimeError):
            result: Result = await running_loop().run_in_executor(None, run_lookup, function)
            return result
    return await run_apart(function)


def _forget_worker_threads() -> None:
    """Run anyio's fork hook, which a fork from C skips. Otherwise a job goes to a thread that only the parent has.

    Before 4.17 anyio has no such hook and needs none, because its threads belong to one event loop.
    """
    reset = getattr(sys.modules.get("anyio._backends._asyncio"), "_reset_threadpool_after_fork", None)
    if reset is not None:
        reset()


call_in_child(_forget_worker_threads)
