"""The event loop of blocking code: one thread of the process, in which everything of :mod:`orbit_net.sync` lives.

anyio's blocking portal would do, but for three things: a call through it costs two to three times as much, because its
caller waits twice; it ends for all when one call raises KeyboardInterrupt; and a process that was forked waits for ever
for a thread that it has not got.
"""

from __future__ import annotations

import atexit
import sys
import threading
from contextlib import suppress
from typing import TYPE_CHECKING, Any, ClassVar, Final, TypeVar

import anyio

from orbit_net._base.aio.backend import loop_caller, spawner
from orbit_net._base.aio.tasks import Signal
from orbit_net._base.fork import call_in_child, fork_safe_lock
from orbit_net._base.log.filter import avoid_locked_handlers
from orbit_net._rpc.sync.operation import Operation
from orbit_net._rpc.sync.threads import Threads
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit_net._base.aio.tasks import Openable


Result = TypeVar("Result")

_LAST_WORDS: Final = 3.0
"""Seconds that a program which ends waits for its channels and servers to say goodbye."""


class LoopThread:
    """A thread with an event loop, which is asyncio's; :func:`loop_thread` has the one of the process."""

    last_started: ClassVar[LoopThread | None] = None

    def __init__(self) -> None:
        self._operations: dict[Operation[Any], object] = {}
        self._residents: dict[Openable, object] = {}
        self._call: Callable[..., object] | None = None
        self._spawn: Callable[..., object] | None = None
        self._begun = threading.Event()
        self._ending = Signal()
        self._gone: str | None = None
        self._abandoned = False
        self.threads = Threads()
        self._ident: int | None = None
        self._alive = self.threads.new_lock()

    def start(self) -> None:
        """Start the thread. Raises :class:`ConfigurationError` if that is not possible."""
        self._alive.acquire()
        try:
            self.threads.start(self._live)
        except RuntimeError as error:
            self.abandon(f"no thread can be started: {error}")
            raise ConfigurationError(f"no thread can be started for blocking calls: {error}") from error

    @property
    def gone(self) -> str | None:
        """Why nothing can run here any more; None while it can."""
        return self._gone

    @property
    def abandoned(self) -> bool:
        """Whether another one is to take its place; not so at the end of the program."""
        return self._abandoned

    @property
    def is_current(self) -> bool:
        """Whether the caller runs in this thread."""
        return self.threads.get_ident() == self._ident

    # --- called by other threads -----------------------------------------------------------------

    def run(
        self,
        function: Callable[..., Awaitable[Result]],
        *args: Any,
        interrupted: Callable[[], object] | None = None,
    ) -> Result:
        """Await ``function(*args)`` there, and return or raise here what comes of it.

        What a signal raises here meanwhile, KeyboardInterrupt say, leaves at once; behind it the operation is
        cancelled, and then ``interrupted()`` is called there. Raises :class:`ConfigurationError` in the thread of the
        loop itself, which would wait for itself, and when the loop is gone.
        """
        operation = Operation(function, args, self.threads)
        try:
            self.begin(operation)
            operation.wait()
        except BaseException:
            self.cancel(operation, interrupted)
            raise
        return operation.result()

    def begin(self, operation: Operation[Any]) -> None:
        """Begin an operation there; the caller waits for it, and cancels it if anything at all is raised meanwhile.

        A signal may raise between any two steps here, so nothing is to begin that the caller does not know already.
        """
        if self.is_current:
            raise ConfigurationError(
                "a blocking call cannot be made in the event loop of orbit_net.sync itself, where interceptors, codecs "
                "and handlers run: await the calls of orbit_net.client there"
            )
        self._operations[operation] = None
        self.call_soon(self._start, operation)

    def cancel(self, operation: Operation[Any], then: Callable[[], object] | None = None) -> None:
        """Stop an operation for which nobody waits any more, and call ``then()`` there. Does not wait, nor raise."""
        with suppress(ConfigurationError):
            self.call_soon(self._cancel, operation, then)

    def call_soon(self, function: Callable[..., object], *args: Any) -> None:
        """Have the loop call ``function(*args)``, which must not raise, in a copy of this thread's context."""
        if self._call is None:
            self._begun.wait()
        if self._gone is None and self._call is not None:
            try:
                self._call(_in_asyncio, function, args)
            except RuntimeError:  # it is ending
                pass
            else:
                return
        raise ConfigurationError(f"there is no event loop for a blocking call: {self._gone or 'it is ending'}")

    def dismiss(self, resident: Openable) -> None:
        """Close what nobody has any more. Does not wait, nor raise."""
        with suppress(ConfigurationError):
            self.call_soon(self._dismiss, resident)

    # --- called in the loop ----------------------------------------------------------------------

    def keep(self, resident: Openable) -> None:
        """Close ``resident`` when the program ends, if it is not closed by then."""
        self._residents[resident] = None

    def forget(self, resident: Openable) -> None:
        """Take notice that ``resident`` was closed."""
        self._residents.pop(resident, None)

    def _start(self, operation: Operation[Any]) -> None:
        assert self._spawn is not None  # the loop runs
        self._operations[operation] = self._spawn(self._carry_out, operation)

    def _cancel(self, operation: Operation[Any], then: Callable[[], object] | None) -> None:
        if self._operations.get(operation) is None:
            self._operations.pop(operation, None)  # the signal came before it was begun
        operation.cancel()
        if then is not None:
            then()

    async def _carry_out(self, operation: Operation[Any]) -> None:
        # What the end of the loop has cut short is not told of here. While the program ends, only daemons wait, for the
        # other threads were waited for: they wait on, and end with it, instead of printing the traceback of an error
        # that nobody has made. And a loop that fails has a reason, which its thread knows.
        if await operation.run() and self._gone is None:
            operation.end()
            self._operations.pop(operation, None)

    def _dismiss(self, resident: Openable) -> None:
        assert self._spawn is not None
        self._residents[resident] = self._spawn(self._close, resident)

    async def _close(self, resident: Openable) -> None:
        with suppress(BaseException):  # there is nobody left to be told
            await resident.aclose()
        self.forget(resident)

    # --- its life --------------------------------------------------------------------------------

    def _live(self) -> None:
        self._ident = self.threads.get_ident()
        LoopThread.last_started = self
        try:
            self.threads.run_loop(self._serve)
        except BaseException as error:  # noqa: BLE001 - those who wait are told
            self.abandon(f"it has failed by {error!r}")
        finally:
            self._ident = None
            self._alive.release()

    async def _serve(self) -> None:
        self._spawn = spawner()
        self._call = loop_caller()
        self._begun.set()
        while self._gone is None:
            await self._ending.wait()
        with anyio.move_on_after(_LAST_WORDS):
            async with anyio.create_task_group() as tasks:
                for resident in list(self._residents):
                    tasks.start_soon(self._close, resident)

    def end(self) -> None:
        """Close all that lives here, and end the thread: for the end of the program."""
        with suppress(ConfigurationError):
            self.call_soon(self._end)
            self._alive.acquire(timeout=2 * _LAST_WORDS)

    def _end(self) -> None:
        self._gone = "the program ends"
        self._ending.set()

    def abandon(self, reason: str) -> None:
        """Take notice that there is no such thread any more, and tell those who wait for it."""
        self._gone, self._abandoned = reason, True
        self._begun.set()
        for operation in list(self._operations):
            operation.end(ConfigurationError(f"nobody will answer this call: {reason}"))


def _in_asyncio(function: Callable[..., object], args: tuple[Any, ...]) -> None:
    # The context of a task of trio says that it is one, and would be believed here.
    sniffio = sys.modules.get("sniffio")
    if sniffio is not None:
        sniffio.current_async_library_cvar.set("asyncio")
    function(*args)


_starting: Final = fork_safe_lock()  # reentrant: a signal may come while it is held, and its handler make a call
_current: LoopThread | None = None
_lost: Final[list[LoopThread]] = []
"""Those of the processes that this one was forked from. They are kept: what they have in hand would say goodbye to its
peers when it is collected, on connections that belong to others."""


def loop_thread() -> LoopThread:
    """Return the one of this process, which begins with the first call, and anew in a process that was forked.

    Raises :class:`ConfigurationError` when no thread can be started.
    """
    thread = _current
    return _begin() if thread is None or thread.abandoned else thread


def _begin() -> LoopThread:
    global _current
    with _starting:
        if _current is None or _current.abandoned:  # else another thread was first
            if sys.is_finalizing():
                raise ConfigurationError("there is no event loop for a blocking call: the program ends")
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
        with suppress(KeyboardInterrupt):  # who is in such a hurry gets no goodbye
            _current.end()


def _start_before_exit() -> None:
    with suppress(ConfigurationError):
        loop_thread()


def _after_fork() -> None:
    global _current
    if _current is not None:
        _lost.append(_current)
        _current.threads.freeze()
        _current.abandon("it belongs to the process that this one was forked from; begin anew")
        _current = None


avoid_locked_handlers(_thread_starter)
atexit.register(_Exit())
call_in_child(_after_fork)
if sys.version_info[:2] == (3, 12):
    # This version starts no thread in an atexit hook, where a program may make its first call.
    with suppress(RuntimeError):  # imported while the program exits
        threading._register_atexit(_start_before_exit)  # type: ignore[attr-defined]  # noqa: SLF001
