"""What the event loop that runs now does best itself: its clock, its wake-ups, calls from other threads.

anyio finds out anew each time which loop that is; who asks often asks here once.
"""

from __future__ import annotations

import inspect
import signal
import sys
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol

import anyio
import anyio.lowlevel

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Coroutine


def loop_caller() -> Callable[..., object]:
    """Return a function that other threads may call: it has the running event loop call another one, and returns.

    What is called has no task. Raises :class:`RuntimeError` when the loop has ended.
    """
    return _caller_of(running_loop())


def _caller_of(loop: Any) -> Callable[..., object]:
    function: Callable[..., object] = getattr(loop, "call_soon_threadsafe", None) or loop.run_sync_soon
    return function


def clock(loop: Any = None) -> Callable[[], float]:
    """Return the clock of ``loop``, or of the event loop that runs now.

    :func:`anyio.current_time` finds out anew each time which loop that is, which takes several times as long as to ask
    it.
    """
    loop = loop or running_loop()
    if hasattr(loop, "call_soon_threadsafe"):
        return lambda: loop.time()  # and not the method as it is now: virtual time replaces it
    clock: Callable[[], float] = sys.modules["trio"].current_time  # trio runs, so somebody has imported it
    return clock


class Wakeup(Protocol):
    """An event that one task waits for, once."""

    def set(self) -> None:
        """Wake it. Does not block."""

    def wait(self) -> Awaitable[object]:
        """Wait; to be called at once after it was made."""


def wakeups(loop: Any = None) -> Callable[[], Wakeup]:
    """Return what makes the cheapest :class:`Wakeup` of ``loop``, or of the event loop that runs now."""
    create_future = getattr(loop or running_loop(), "create_future", None)
    if create_future is None:
        event: Callable[[], Wakeup] = sys.modules["trio"].Event
        return event
    return partial(_Future, create_future)


class _Future:
    """A future of asyncio's: its events are made for many tasks, and take three times as long."""

    __slots__ = ("_future",)

    def __init__(self, create_future: Callable[[], Any]) -> None:
        self._future = create_future()

    def set(self) -> None:
        if not self._future.done():
            self._future.set_result(None)

    def wait(self) -> Awaitable[object]:
        return self._future  # type: ignore[no-any-return]


def running_loop() -> Any:
    """Return asyncio's event loop, or trio's token. Raises :class:`RuntimeError` where neither runs."""
    try:
        token = anyio.lowlevel.current_token()
    except RuntimeError:
        # anyio knows asyncio by its task, which a callback has not.
        loop = sys.modules["asyncio"]._get_running_loop() if "asyncio" in sys.modules else None  # noqa: SLF001
        if loop is None:
            raise
        return loop
    return getattr(token, "native_token", token)  # the loop itself before anyio 4.11


def is_main_task() -> bool:
    """Return whether the current task is the one that ``asyncio.run``, ``anyio.run`` or ``trio.run`` was given."""
    if not hasattr(running_loop(), "create_task"):
        return anyio.get_current_task().parent_id == id(sys.modules["trio"].lowlevel.current_root_task())
    # asyncio has no function for this, but a task runs on the stack of the call Runner.run(coro) that drives its loop.
    run = sys.modules["asyncio"].Runner.run.__code__
    frame = inspect.currentframe()
    while frame is not None and frame.f_code is not run:
        frame = frame.f_back
    return frame is not None and frame.f_locals["coro"] is anyio.get_current_task().coro


def is_default_interrupt_handler(handler: object) -> bool:
    """Return whether a SIGINT handler is Python's, or the substitute that ``asyncio.run`` or ``trio.run`` installs."""
    if handler is signal.default_int_handler:
        return True
    if hasattr(running_loop(), "create_task"):
        owner = getattr(handler.func if isinstance(handler, partial) else handler, "__self__", None)
        return isinstance(owner, sys.modules["asyncio"].Runner)
    # The only other handlers that trio installs are those of a signal receiver, which is the program's own.
    package = (getattr(handler, "__module__", None) or "").partition(".")[0]
    return package == "trio" and "open_signal_receiver" not in getattr(handler, "__qualname__", "")


class Home:
    """An event loop, with what it does best, for those that live in it; :func:`home` gives that which runs."""

    __slots__ = ("_loop", "_running", "call_at", "clock", "new_scope", "new_wakeup", "spawn")

    def __init__(self) -> None:
        loop = self._loop = running_loop()
        self._running: Callable[[], Any] = _running_trio
        if hasattr(loop, "create_task"):  # every call asks, and this answers without a step of Python
            self._running = sys.modules["asyncio"]._get_running_loop  # noqa: SLF001 - it is documented
        self.clock = clock(loop)
        self.call_at: Callable[[float, Callable[[], object]], Any] | None = getattr(loop, "call_at", None)
        """Has a function called at a time, outside of any task; returns what can be cancelled. None on trio."""
        self.new_scope = type(anyio.CancelScope())
        self.new_wakeup = wakeups(loop)
        self.spawn = spawner(loop)

    def is_here(self) -> bool:
        """Whether it is the one that runs now."""
        return self._running() is self._loop

    def is_elsewhere(self) -> bool:
        """Whether another event loop runs now, in which this one's tasks do not. False where none runs at all."""
        return not self.is_here() and _any_runs()

    def call(self, function: Callable[[], object]) -> None:
        """Call it here if this event loop runs here, else have that call it, as soon as it runs; never if it has ended.

        May come from any thread.
        """
        if self.is_here():
            function()
        elif not self.has_ended():
            _caller_of(self._loop)(function)

    def has_ended(self) -> bool:
        """Whether nothing will ever run in it again."""
        if self.is_here():
            return False
        if hasattr(self._loop, "is_closed"):
            closed: bool = self._loop.is_closed()
            return closed
        try:
            self._loop.run_sync_soon(int)
        except RuntimeError:  # trio's RunFinishedError
            return True
        return False


_last: Home | None = None


def home() -> Home:
    """Return the event loop that runs now. It is looked at once, and most programs have one."""
    global _last
    here = _last
    if here is None or not here.is_here():
        here = _last = Home()
    return here


class LoneSignal:
    """A :class:`orbit_net._base.aio.tasks.Signal` for which one task waits at a time: a third of the time, and of
    the memory."""

    __slots__ = ("_wakeup",)

    def __init__(self) -> None:
        self._wakeup: Wakeup | None = None

    def set(self) -> None:
        """Wake the task, if it waits now. Does not block."""
        wakeup = self._wakeup
        if wakeup is not None:
            self._wakeup = None
            wakeup.set()

    def wait(self) -> Awaitable[object]:
        """Wait for the next :meth:`set`, and look again then."""
        wakeup = self._wakeup = home().new_wakeup()
        return wakeup.wait()


def _running_trio() -> Any:
    try:
        return sys.modules["trio"].lowlevel.current_trio_token()
    except RuntimeError:
        return None


def _any_runs() -> bool:
    try:
        running_loop()
    except RuntimeError:
        return False
    return True


def spawner(loop: Any = None) -> Callable[..., object]:
    """Return what runs ``task(*args)`` in the background of ``loop``, or of the event loop that runs now.

    It is a child of no other task, and has the context of whoever starts it. What is returned has to be kept for as
    long as the task runs; the task must raise nothing but its cancellation.
    """
    loop = loop or running_loop()
    if hasattr(loop, "create_task"):

        def create(task: Callable[..., Coroutine[Any, Any, None]], *args: Any) -> object:
            return loop.create_task(task(*args))

        return create
    spawn = sys.modules["trio"].lowlevel.spawn_system_task

    def spawn_with_context(task: Callable[..., Coroutine[Any, Any, None]], *args: Any) -> object:
        return spawn(task, *args, context=copy_context())

    return spawn_with_context


def is_over(error: BaseException) -> bool:
    """Whether ``error`` has ended this task because asyncio's loop ends, which cancels all tasks without a scope."""
    asyncio = sys.modules.get("asyncio")
    if asyncio is None or not isinstance(error, asyncio.CancelledError):
        return False
    task = asyncio.current_task()
    return task is not None and task.cancelling() > 0


class Block(Protocol):
    """What this task does from now on, and can be interrupted from elsewhere."""

    def interrupt(self) -> None:
        """Cancel what the task waits for in the block. Does not block."""

    async def leave(self) -> bool:
        """End the block: that the task was interrupted is forgotten. False if that is not possible from here."""


def block_of_this_task() -> Block:
    """Begin a block of this task."""
    return _Interruptible() if hasattr(running_loop(), "create_task") else _Scope()


class _Interruptible:
    """On asyncio nothing is held: a block may be left in another task than it was entered in, as fixtures are."""

    __slots__ = ("_interrupted", "_task")

    def __init__(self) -> None:
        self._task = sys.modules["asyncio"].current_task()
        self._interrupted = False

    def interrupt(self) -> None:
        if self._task is not None and not self._task.done():
            self._interrupted = True
            self._task.cancel()

    async def leave(self) -> bool:
        if self._interrupted:
            with suppress(anyio.get_cancelled_exc_class()):  # it may be still to come
                await anyio.lowlevel.checkpoint()
            self._task.uncancel()
        return True


class _Scope:
    """Trio cancels scopes only, which the task that has entered them must exit, the innermost first."""

    __slots__ = ("_nesting", "_scope", "_task")

    def __init__(self) -> None:
        self._task = sys.modules["trio"].lowlevel.current_task()
        self._scope = anyio.CancelScope()
        self._scope.__enter__()
        self._nesting = self._innermost()

    def _innermost(self) -> object:
        return getattr(self._task, "_cancel_status", None)  # trio has no public way to ask

    def interrupt(self) -> None:
        self._scope.cancel()

    async def leave(self) -> bool:
        if self._task is not sys.modules["trio"].lowlevel.current_task() or self._innermost() is not self._nesting:
            return False
        self._scope.__exit__(None, None, None)
        return True
