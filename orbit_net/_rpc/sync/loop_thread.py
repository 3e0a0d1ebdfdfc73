"""A background thread with an event loop, which runs the operations of :mod:`orbit_net.sync`.

A caller may be interrupted between any two instructions, by a signal handler, a finalizer or an exception from another
thread. An interruption must not leave a lock held or shared state half changed. So a caller takes no lock, and does
only three things: it appends its operation to a queue, wakes the loop by writing a byte to a socket, and waits.

anyio's blocking portal is not used, for three reasons:

- A call through the portal costs two to three times as much.
- One KeyboardInterrupt stops the portal for all callers.
- In a forked process, the portal waits forever for a thread that does not exist.
"""

from __future__ import annotations

import socket
from collections import deque
from contextlib import closing, suppress
from contextvars import copy_context
from functools import partial
from sys import is_finalizing
from typing import TYPE_CHECKING, Any, Final, TypeVar

import anyio

from orbit_net._base.aio.backend import asyncio_module, running_loop
from orbit_net._base.fork import notice_fork
from orbit_net._rpc.sync.collector import collect_here_if_due
from orbit_net._rpc.sync.operation import Operation, claim_for_asyncio
from orbit_net._rpc.sync.threads import Threads
from orbit_net._rpc.transport.sockets.socket_stream import read_waiter
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Coroutine

    from orbit_net._base.aio.lifecycle import Openable


Result = TypeVar("Result")

_EXIT_GRACE: Final = 3.0
"""Seconds that an exiting program waits for its channels and servers to close."""

running: Final[list[LoopThread]] = []
"""The loops of this process whose threads have started."""


def current_loop() -> LoopThread | None:
    """Return the loop whose thread this is, or None."""
    for loop in running.copy():
        if loop.is_current:
            notice_fork()  # a child's thread may have the identifier of a parent's
            if loop in running:
                return loop
    return None


class LoopThread:
    """A thread that runs an asyncio event loop. :mod:`loops` has those of this process.

    Attributes:
        resources: What is closed at program exit.
    """

    def __init__(self) -> None:
        self._gone: str | None = None
        self._abandoned = False
        self.resources: dict[Openable, None] = {}
        self.threads = Threads()
        self._queue: deque[Callable[[], object]] = deque()
        self._waker: socket.socket | None = None
        self._owner: dict[None, int] = {}
        self._tasks: set[object] = set()
        self.awaited_loop: LoopThread | None = None
        """The loop that code in this thread has called since this loop last had control."""
        self._alive = self.threads.new_lock()
        self._alive.acquire()

    @property
    def gone(self) -> str | None:
        """The reason why the loop has stopped, or None while it runs."""
        notice_fork()
        if self._gone is None and is_finalizing():  # no exit hook has ended it, but its thread can no longer run
            self._end()
        return self._gone

    @property
    def abandoned(self) -> bool:
        """Whether a new loop should replace this one. False at program exit."""
        notice_fork()
        return self._abandoned

    @property
    def is_current(self) -> bool:
        """Whether the caller runs in this loop's thread."""
        return self._owner.get(None) == self.threads.get_ident()

    def is_blocked_by(self, other: LoopThread) -> bool:
        """Return whether this loop is ``other``, or may be waiting for it."""
        loop: LoopThread | None = self
        for _ in range(len(running) + 1):
            if loop is None or loop is other:
                break
            loop = loop.awaited_loop
        return loop is other

    def try_to_wait_for(self, other: LoopThread) -> bool:
        """In this loop's thread: record that it will wait for ``other``. Return False if that could deadlock."""
        if self.threads.is_green:
            return False  # the other greenlets would run with this loop as their running one
        previous = self.awaited_loop
        if previous is other:
            return True
        self.awaited_loop = other  # before the check, so that of two loops that call each other one notices
        if other.is_blocked_by(self):
            self.awaited_loop = previous
            return False
        with suppress(ConfigurationError):
            self.call_soon(setattr, self, "awaited_loop", None)
        return True

    # --- called by other threads ---

    def can_be_awaited(self) -> bool:
        """Return whether this thread may wait for the loop."""
        here = current_loop()
        return here is None or here.try_to_wait_for(self)

    def check_caller(self) -> None:
        """Raise :class:`ConfigurationError` unless this thread may wait for the loop."""
        if not self.can_be_awaited():
            raise ConfigurationError(
                "this call or server cannot be waited for in the event loop of orbit_net.sync that runs it, where "
                "interceptors, codecs, async handlers and some finalizers run; do it in another thread"
            )

    def run(
        self,
        function: Callable[..., Awaitable[Result]],
        *args: Any,
        interrupted: Callable[[], object] | None = None,
    ) -> Result:
        """Await ``function(*args)`` on the loop, and return its result or raise its exception.

        An exception from a signal handler, such as KeyboardInterrupt, propagates immediately. The operation is then
        cancelled and ``interrupted()`` is called on the loop. Raises :class:`ConfigurationError` if the loop has
        stopped, or if waiting would deadlock.
        """
        collect_here_if_due()
        self.check_caller()
        operation = Operation(function, args, self.threads)
        try:
            self.begin(operation)
            self.wait(operation)
        except BaseException:
            self.cancel(operation, interrupted)
            raise
        return operation.result()

    def begin(self, operation: Operation[Any]) -> None:
        """Start an operation on the loop. A caller that waits for it must cancel it on any exception.

        The caller creates the operation first, because a signal handler may raise between any two steps here.
        """
        self._submit(partial(self._spawn, self._execute, operation, operation.context))

    def wait(self, operation: Operation[Any]) -> None:
        """Wait for the end of an operation. Raises :class:`ConfigurationError` if the loop fails."""
        if not self.threads.acquire(operation.lock, unless=lambda: self.abandoned):
            raise ConfigurationError(f"the blocking call cannot complete: {self.gone}")

    def cancel(self, operation: Operation[Any], then: Callable[[], object] | None = None) -> None:
        """Cancel an abandoned operation, and call ``then()`` on the loop. Neither waits nor raises."""
        with suppress(ConfigurationError):
            self.call_soon(operation.cancel)
            if then is not None:
                self.call_soon(then)

    def call_soon(self, function: Callable[..., object], *args: Any) -> None:
        """Schedule ``function(*args)`` on the loop, in a copy of this thread's context. It must not raise."""
        context = copy_context()
        self._submit(lambda: self._loop.call_soon(_in_asyncio, function, args, context=context))

    def dismiss(self, resource: Openable) -> None:
        """Close a resource in the background. Never raises, and waits only in uWSGI's master."""
        with suppress(ConfigurationError):
            self._submit(partial(self._spawn, self._close, resource))
            self.threads.prepare_for_fork()

    def _submit(self, job: Callable[[], object]) -> None:
        # Not call_soon_threadsafe, which swallows every OSError, such as the TimeoutError of a signal handler.
        if self.gone is None:
            self._queue.append(job)
            waker = self._waker
            try:
                if waker is not None:
                    waker.send(b"\0")
                elif not self._owner:
                    self.threads.start_indirectly(self._main, self._fail_to_start)
            except BlockingIOError:  # the loop has many wake-ups to read
                pass
            except OSError:
                if self.gone is None:
                    raise
        if self._gone is not None:
            raise ConfigurationError(f"there is no event loop for a blocking call: {self.gone}")

    def end(self) -> None:
        """Close all resources and stop the thread, at program exit."""
        if not self._owner:
            self._end()
        with suppress(ConfigurationError):
            self._submit(self._end)
        if self._owner and not self.abandoned:
            self._alive.acquire(timeout=2 * _EXIT_GRACE)

    def abandon(self, reason: str) -> None:
        """Mark the thread as gone, which fails all pending operations."""
        self._gone = reason
        self._abandoned = True

    def _fail_to_start(self, error: RuntimeError) -> None:
        if not self._owner:
            self.abandon(f"no thread can be started: {error}")

    # --- called on the loop ---

    def _spawn(self, function: Callable[[Any], Coroutine[Any, Any, None]], argument: Any, context: Any = None) -> None:
        """Start a task, which must end with :meth:`_discard_task`."""
        self._tasks.add(self._loop.create_task(function(argument), name="orbit_net.sync", context=context))

    def _discard_task(self) -> None:
        # Not a done callback: its iteration of the loop would compete for the GIL with the caller that has just woken.
        self._tasks.discard(asyncio_module().current_task(self._loop))

    async def _execute(self, operation: Operation[Any]) -> None:
        has_outcome = await operation.run()
        self._discard_task()
        # At program exit only daemon threads still wait, and they should end silently.
        if has_outcome and self._gone is None:
            operation.lock.release()

    async def _close(self, resource: Openable) -> None:
        with suppress(BaseException):  # there is no caller to report it to
            await resource.aclose()
        self.resources.pop(resource, None)
        self._discard_task()

    def _end(self) -> None:
        self._gone = "the program is exiting"

    def _main(self) -> None:
        """Run the loop, unless another thread does: each caller that finds none running starts a candidate."""
        ident = self.threads.get_ident()
        running.append(self)
        if self._owner.setdefault(None, ident) != ident:
            running.remove(self)
            return
        try:
            self.threads.run_loop(self._serve)
        except BaseException as error:  # noqa: BLE001 - reported to the waiting threads
            self.abandon(f"the event loop failed with {error!r}")
        finally:
            running.remove(self)
            if self._waker is not None:
                self._waker.close()
            self._alive.release()

    async def _serve(self) -> None:
        self._loop = running_loop()
        reader, waker = socket.socketpair()
        reader.setblocking(False)
        waker.setblocking(False)
        self._waker = waker
        with reader, closing(read_waiter(reader)) as wakeups:
            while True:
                while self._queue:
                    self._queue.popleft()()
                if self._gone is not None:
                    break
                await wakeups.next(4_096)
        with anyio.move_on_after(_EXIT_GRACE):
            async with anyio.create_task_group() as tasks:
                for resource in list(self.resources):
                    tasks.start_soon(self._close, resource)


def _in_asyncio(function: Callable[..., object], args: tuple[Any, ...]) -> None:
    claim_for_asyncio()
    function(*args)
