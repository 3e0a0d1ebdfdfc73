"""The background event loop thread that runs everything in :mod:`orbit_net.sync`, one per process.

anyio's blocking portal is not used for three reasons: a call through it costs two to three times as much, one
KeyboardInterrupt stops it for all callers, and in a forked process it waits forever for a thread that does not exist.
"""

from __future__ import annotations

import atexit
import sys
import threading
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, ClassVar, Final, TypeVar

import anyio

from orbit_net._base.aio.backend import loop_caller, spawner
from orbit_net._base.aio.tasks import Signal
from orbit_net._base.fork import call_in_child, fork_safe_lock
from orbit_net._base.log.filter import avoid_locked_handlers
from orbit_net._rpc.sync.loop_lender import LoopLender
from orbit_net._rpc.sync.operation import Operation, claim_for_asyncio
from orbit_net._rpc.sync.threads import Threads, is_anything_patched
from orbit_net._rpc.sync.workers import Workers
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit_net._base.aio.tasks import Openable


Result = TypeVar("Result")

_EXIT_GRACE: Final = 3.0
"""Seconds that an exiting program waits for its channels and servers to close."""


class LoopThread:
    """A thread that runs an asyncio event loop. :func:`loop_thread` returns the one of this process.

    A caller that is alone runs the loop in this thread's place, while it waits (see :class:`LoopLender`).
    """

    last_started: ClassVar[LoopThread | None] = None

    def __init__(self) -> None:
        self._operations: dict[Operation[Any], bool] = {}
        """The operations that have not ended, and whether each has started."""
        self._resources: dict[Openable, object] = {}
        self._call: Callable[..., object] | None = None
        self._spawn: Callable[..., object] | None = None
        self._started = threading.Event()
        self._ending = Signal()
        self._gone: str | None = None
        self._abandoned = False
        self.threads = Threads()
        self._pinned: set[Openable] = set()
        # On Windows the default loop is not a selector loop.
        self._lender = LoopLender(self._is_needed) if self.threads.native and sys.platform != "win32" else None
        self._ident: int | None = None
        self._alive = self.threads.new_lock()

    def start(self) -> None:
        """Start the thread. Raises :class:`ConfigurationError` if that is not possible."""
        self._alive.acquire()
        try:
            self.threads.start(self._main)
        except RuntimeError as error:
            self.abandon(f"no thread can be started: {error}")
            raise ConfigurationError(f"no thread can be started for blocking calls: {error}") from error

    @property
    def gone(self) -> str | None:
        """The reason why the loop has stopped, or None while it runs."""
        return self._gone

    @property
    def abandoned(self) -> bool:
        """Whether a new loop thread should replace this one. False at program exit."""
        return self._abandoned

    @property
    def is_current(self) -> bool:
        """Whether the caller runs on the event loop: in this thread, or in one that has borrowed the loop."""
        ident = self.threads.get_ident()
        return ident == self._ident or (self._lender is not None and ident == self._lender.borrower)

    def _is_needed(self) -> bool:
        return bool(self._operations or self._pinned or self._gone)

    # --- called by other threads ---

    def run(
        self,
        function: Callable[..., Awaitable[Result]],
        *args: Any,
        interrupted: Callable[[], object] | None = None,
    ) -> Result:
        """Await ``function(*args)`` on the loop, and return its result or raise its exception.

        An exception from a signal handler, such as KeyboardInterrupt, propagates immediately. The operation is then
        cancelled and ``interrupted()`` is called on the loop. Raises :class:`ConfigurationError` if the loop has
        stopped, or in the loop thread itself, which would deadlock.
        """
        operation = Operation(function, args, self.threads)
        self.complete(operation, interrupted)
        return operation.result()

    def complete(self, operation: Operation[Any], interrupted: Callable[[], object] | None = None) -> None:
        """Start an operation and wait for its end, as :meth:`run` does."""
        try:
            self._operations[operation] = False
            lender = self._lender if self._gone is None and not is_anything_patched() else None
            if lender is None or not lender.borrow(partial(self._start, operation), operation.is_done):
                self.begin(operation)
            operation.wait()
        except BaseException:
            self.cancel(operation, interrupted)
            raise

    def begin(self, operation: Operation[Any]) -> None:
        """Start an operation on the loop. The caller waits for it, and must cancel it on any exception.

        The caller creates the operation first, because a signal handler may raise between any two steps here.
        """
        if self.is_current:
            raise ConfigurationError(
                "a blocking call cannot be made in the event loop of orbit_net.sync itself, where interceptors, codecs "
                "and handlers run: await the calls of orbit_net.client there"
            )
        self._operations[operation] = False
        self.call_soon(self._start, operation)

    def cancel(self, operation: Operation[Any], then: Callable[[], object] | None = None) -> None:
        """Cancel an abandoned operation, and call ``then()`` on the loop. Neither waits nor raises."""
        with suppress(ConfigurationError):
            self.call_soon(self._cancel, operation, then)

    def call_soon(self, function: Callable[..., object], *args: Any) -> None:
        """Schedule ``function(*args)`` on the loop, in a copy of this thread's context. It must not raise."""
        if self._call is None:
            self._started.wait()
        if self._gone is None and self._call is not None:
            try:
                self._call(_in_asyncio, function, args)
            except RuntimeError:  # the loop is closing
                pass
            else:
                if self._lender is not None:
                    self._lender.recall()
                return
        raise ConfigurationError(f"there is no event loop for a blocking call: {self._gone or 'it is closing'}")

    def dismiss(self, resource: Openable) -> None:
        """Close an unreferenced resource in the background. Neither waits nor raises."""
        with suppress(ConfigurationError):
            self.call_soon(self._dismiss, resource)

    # --- called on the loop ---

    def keep(self, resource: Openable, *, pin: bool = True) -> None:
        """Register ``resource`` to be closed at program exit.

        With ``pin``, only this thread runs the loop until then. Servers need that because their work has no waiting
        caller, and async code of the application because it may use objects that belong to one thread.
        """
        self._resources[resource] = None
        if pin:
            self._pinned.add(resource)

    def forget(self, resource: Openable) -> None:
        """Unregister a closed ``resource``."""
        self._resources.pop(resource, None)
        self._pinned.discard(resource)

    def _start(self, operation: Operation[Any]) -> None:
        self._operations[operation] = True
        self._workers.start(operation)

    def _cancel(self, operation: Operation[Any], then: Callable[[], object] | None) -> None:
        if not self._operations.get(operation):
            self._operations.pop(operation, None)  # interrupted before it started
        operation.cancel()
        if then is not None:
            then()

    def _on_end(self, operation: Operation[Any]) -> None:
        # At program exit only daemon threads still wait, and they should end silently. If the loop fails, abandon()
        # reports the reason.
        if self._gone is None:
            operation.end()
            self._operations.pop(operation, None)

    def _dismiss(self, resource: Openable) -> None:
        assert self._spawn is not None
        self._resources[resource] = self._spawn(self._close, resource)

    async def _close(self, resource: Openable) -> None:
        with suppress(BaseException):  # there is no caller to report it to
            await resource.aclose()
        self.forget(resource)

    # --- lifecycle ---

    def _main(self) -> None:
        self._ident = self.threads.get_ident()
        LoopThread.last_started = self
        try:
            self.threads.run_loop(self._serve, None if self._lender is None else self._lender.new_loop)
        except BaseException as error:  # noqa: BLE001 - reported to the waiting threads
            self.abandon(f"the event loop failed with {error!r}")
        finally:
            self._ident = None
            self._alive.release()

    async def _serve(self) -> None:
        self._spawn = spawner()
        self._workers = Workers(self._on_end)
        self._call = loop_caller()
        self._started.set()
        while self._gone is None:
            await self._ending.wait()
        with anyio.move_on_after(_EXIT_GRACE):
            async with anyio.create_task_group() as tasks:
                for resource in list(self._resources):
                    tasks.start_soon(self._close, resource)

    def end(self) -> None:
        """Close all resources and stop the thread, at program exit."""
        with suppress(ConfigurationError):
            self.call_soon(self._end)
            self._alive.acquire(timeout=2 * _EXIT_GRACE)

    def _end(self) -> None:
        self._gone = "the program is exiting"
        self._ending.set()

    def abandon(self, reason: str) -> None:
        """Mark the thread as gone, and fail all pending operations."""
        self._gone, self._abandoned = reason, True
        self._started.set()
        for operation in list(self._operations):
            operation.end(ConfigurationError(f"the blocking call cannot complete: {reason}"))


def _in_asyncio(function: Callable[..., object], args: tuple[Any, ...]) -> None:
    claim_for_asyncio()
    function(*args)


_starting: Final = fork_safe_lock()  # reentrant: a signal handler may make a call while it is held
_current: LoopThread | None = None
_inherited: Final[list[LoopThread]] = []
"""The loop threads of parent processes. Kept alive, because collecting their connections would send GOAWAY on sockets
that belong to the parent.
"""


def loop_thread() -> LoopThread:
    """Return this process's loop thread, started on first use and again after a fork.

    Raises :class:`ConfigurationError` if no thread can be started.
    """
    thread = _current
    return _begin() if thread is None or thread.abandoned else thread


def _begin() -> LoopThread:
    global _current
    with _starting:
        if _current is None or _current.abandoned:  # else another thread was first
            if sys.is_finalizing():
                raise ConfigurationError("there is no event loop for a blocking call: the program is exiting")
            thread = LoopThread()
            thread.start()
            _current = thread
        return _current


def _thread_starter() -> Callable[..., object] | None:
    thread = LoopThread.last_started
    return thread.threads.start if thread is not None and thread.is_current else None


class _Exit:
    """Ends the loop after all ``atexit`` hooks, since any of them may make calls: that of :mod:`logging` does.

    No hook can ask to run last. But CPython releases the hooks after it has called them all, while threads still run.
    """

    _exiting = False

    def __call__(self) -> None:
        global _current
        if sys.implementation.name == "cpython":
            self._exiting = True
        else:
            _end()
            _current = None  # a later hook starts another loop, in which its channel connects again

    def __del__(self) -> None:
        if self._exiting:
            _end()


def _end() -> None:
    if _current is not None:
        with suppress(KeyboardInterrupt):  # a second Ctrl-C skips the graceful close
            _current.end()


def _start_before_exit() -> None:
    with suppress(ConfigurationError):
        loop_thread()


def _after_fork() -> None:
    global _current
    if _current is not None:
        _inherited.append(_current)
        _current.threads.freeze()
        _current.abandon("the event loop belongs to the parent of this forked process; start a new call")
        _current = None


avoid_locked_handlers(_thread_starter)
atexit.register(_Exit())
call_in_child(_after_fork)
if sys.version_info[:2] == (3, 12):
    # This version starts no thread in an atexit hook, where a program may make its first call.
    with suppress(RuntimeError):  # imported while the program exits
        threading._register_atexit(_start_before_exit)  # type: ignore[attr-defined]  # noqa: SLF001
