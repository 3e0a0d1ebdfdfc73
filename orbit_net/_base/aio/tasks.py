"""The background tasks of one object that its user opens and closes, and what they wait for."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, Protocol, Self

import anyio
import anyio.lowlevel

from orbit_net._base.aio.backend import block_of_this_task, current_backend
from orbit_net._base.aio.lifecycle import Openable, begin_anew, entered_twice, opened_elsewhere, whole_of
from orbit_net._base.aio.user_errors import reraise_fatal

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Coroutine

    from orbit_net._base.aio.backend import Backend, Block
    from orbit_net._base.aio.lifecycle import RootResource

__all__ = [
    "Openable",
    "Signal",
    "TaskOwner",
    "Tasks",
    "entered_twice",
]


class Tasks(Protocol):
    """Where an object starts tasks that end with their owner."""

    def start_soon(self, task: Callable[..., Coroutine[Any, Any, Any]], /, *args: Any) -> object:
        """Run ``task(*args)`` soon. Does not block."""


class TaskOwner(Openable):
    """Tasks in the background, for an object that is opened and closed, and the block of the user that it serves.

    What escapes a task ends the block: KeyboardInterrupt and SystemExit (see
    :mod:`orbit_net._base.aio.user_errors`), and what is
    a defect of ours. The block is cancelled, everything is closed in good order, and then the exception leaves the
    block, once and as itself. ``kind`` names the object in errors: "a server".

    Nothing here belongs to the task that calls it: :meth:`open` and :meth:`close` may come from different ones, and
    :meth:`start_soon` and :meth:`interrupt` from any; what is started has the context of the task that starts it.
    Without a block (see :class:`Openable`), what has escaped waits for :meth:`close` to raise it.
    """

    __slots__ = (
        "_alone",
        "_backend",
        "_block",
        "_cut",
        "_ended",
        "_escaped",
        "_finishing",
        "_kind",
        "_new_scope",
        "_opened",
        "_running",
        "_spawn",
        "_stopping",
        "_tasks",
        "_whole",
    )

    def __init__(self, kind: str) -> None:
        self._kind = kind
        self._backend: Backend | None = None
        self._whole: RootResource | None = None
        self._block: Block | None = None
        self._opened = self._running = self._stopping = self._cut = False
        self._escaped: BaseException | None = None
        self._tasks: dict[anyio.CancelScope, object] = {}
        self._ended = Signal()
        self._spawn: Callable[..., object] = _closed
        self._alone: anyio.CancelScope | None = None
        self._finishing: object = None
        self._new_scope: Callable[[], anyio.CancelScope] = anyio.CancelScope

    @property
    def opened(self) -> bool:
        """Whether it was opened, even if it is closed by now."""
        return self._opened

    @property
    def running(self) -> bool:
        """Whether it is open now: opened, and not being closed."""
        return self._running

    @property
    def interrupted(self) -> bool:
        """Whether something has escaped a task, and the block ends by it: nothing new should be begun."""
        return self._escaped is not None

    def check_new(self) -> None:
        """Raise :class:`ConfigurationError` if it was opened before."""
        if self._opened:
            raise entered_twice(self._kind)

    def check_home(self) -> None:
        """Raise :class:`ConfigurationError` in another event loop, where what is waited for does not run.

        If its own has ended, it is closed, and its tasks are no more than notes.
        """
        home = self._backend
        if home is None or home.is_here():
            return
        if home.has_ended():
            self._running, self._block, self._alone, self._spawn = False, None, None, _closed
            self._tasks.clear()
        elif home.is_elsewhere() and (self._running or self._tasks):
            raise opened_elsewhere(self._kind)

    async def open(self) -> Self:
        """Begin; raises :class:`ConfigurationError` the second time."""
        self.check_new()
        here = self._backend = current_backend()
        self._spawn, self._new_scope = here.spawn, here.new_scope
        self._whole = whole_of(self._kind)
        if self._whole.entered:
            self._block = block_of_this_task()
        self._opened = self._running = True
        return self

    async def aclose(self) -> None:
        """Cancel the tasks; see :meth:`close`."""
        await self.close()

    def start_soon(self, task: Callable[..., Coroutine[Any, Any, Any]], *args: Any) -> None:
        """Run ``task(*args)`` until it ends or the owner is closed. Does not block."""
        self._start(task, args)

    def _start(self, task: Callable[..., Coroutine[Any, Any, Any]], args: tuple[Any, ...]) -> anyio.CancelScope:
        self.check_home()
        scope = self._new_scope()
        if self._stopping:
            scope.cancel()
        self._tasks[scope] = None
        try:
            started = self._spawn(self._run, scope, task, args)
        except BaseException:
            del self._tasks[scope]  # or the end would be waited for in vain
            raise
        if scope in self._tasks:  # asyncio's eager tasks may have ended by now
            self._tasks[scope] = started
            if hasattr(started, "add_done_callback"):
                # When asyncio ends, it cancels those that have not begun, and nothing of them ever runs.
                started.add_done_callback(partial(self._never_ran, scope))
        return scope

    async def _run(
        self, scope: anyio.CancelScope, task: Callable[..., Coroutine[Any, Any, Any]], args: tuple[Any, ...]
    ) -> None:
        begin_anew()
        try:
            with scope:
                await task(*args)
        except BaseException as error:  # noqa: BLE001 - it leaves the user's block
            self._cut = self._cut or (self._running and isinstance(error, anyio.get_cancelled_exc_class()))
            self._take(error)
        finally:
            self._note_end(scope)

    def _never_ran(self, scope: anyio.CancelScope, _: object) -> None:
        if scope in self._tasks:
            self._cut = self._cut or self._running
            self._note_end(scope)

    def _note_end(self, scope: anyio.CancelScope) -> None:
        del self._tasks[scope]
        if not self._tasks:
            self._ended.set()
            if self._cut and self._running and self._whole is not None:
                self._whole.forsake()  # the event loop ends; who stands in a block will close it

    async def start(self, task: Callable[..., Coroutine[Any, Any, Any]], *args: Any) -> Any:
        """Run a task that says when it has begun, as anyio's task groups do; what it raises before that comes out."""
        begun = _Begun()
        scope = self._start(self._begin, (begun, task, args))
        try:
            return await begun.wait()
        except BaseException:
            scope.cancel()
            raise

    async def _begin(self, begun: _Begun, task: Callable[..., Coroutine[Any, Any, Any]], args: tuple[Any, ...]) -> None:
        try:
            await task(*args, task_status=begun)
        except BaseException as error:
            if begun.begun:
                raise
            begun.fail(error)
            if isinstance(error, anyio.get_cancelled_exc_class()):
                raise
        else:
            begun.fail(RuntimeError("the task has ended without a word that it has begun"))

    def _take(self, error: BaseException) -> None:
        """See to what a task has raised; raises the cancellation that is asked of it."""
        cancelled = anyio.get_cancelled_exc_class()
        try:
            reraise_fatal(error)
        except cancelled:
            raise
        except BaseException as outside:  # noqa: BLE001 - it leaves the user's block
            self.interrupt(outside)
        else:
            # A cancellation that nobody has asked for ends only its task: the event loop ends, or what it waited for.
            if not isinstance(error, cancelled):
                self.interrupt(error)

    def call(self, function: Callable[[], object]) -> None:
        """Call what ends or begins something, in the event loop of the tasks; from any thread, and where none runs."""
        if self._backend is None:
            function()
        else:
            self._backend.call(function)

    def interrupt(self, error: BaseException) -> None:
        """End the block, and have ``error`` leave it; the first one counts. Does not block."""
        if self._escaped is None:
            self._escaped = error
            if self._block is not None:
                self._block.interrupt()

    async def close(  # type: ignore[override]  # who has tasks waits for their end
        self, finish: Callable[[], Awaitable[object]] | None = None
    ) -> None:
        """Await ``finish()`` while the tasks still run, and then cancel them; when this returns, all have ended.

        Raises what has escaped a task, once. A second call waits for the end of the first. Raises
        :class:`ConfigurationError` in another event loop than it was opened in, unless that has ended.
        """
        self.check_home()
        alone, self._alone = self._alone, None
        if alone is not None:
            alone.cancel()
        try:
            if self._running or alone is not None:
                self._running = False
                try:
                    await self._leave_block()
                    if finish is not None:
                        await finish()
                finally:
                    # Not before: what ``finish`` waits for is done by these tasks.
                    await self._stop()
            else:
                await self._leave_block()
                await self._all_ended()
        finally:
            # It is for the block, if that stands yet, whoever has closed this meanwhile.
            if self._block is None:
                escaped, self._escaped = self._escaped, None
                if escaped is not None:
                    raise escaped

    async def _leave_block(self) -> None:
        if self._block is not None and await self._block.leave():
            self._block = None

    def close_soon(self, finish: Callable[[], Awaitable[object]]) -> None:
        """Do the same in the background, unless a block of the user does it at its end. Does not block."""
        self.check_home()
        if self._running and self._block is None:
            self._running = False
            scope = self._alone = self._new_scope()
            self._finishing = self._spawn(self._close_alone, scope, finish)

    async def _close_alone(self, scope: anyio.CancelScope, finish: Callable[[], Awaitable[object]]) -> None:
        try:
            with scope:
                await finish()
        finally:
            if self._alone is scope:  # nobody waits for the end, who would do it himself
                self._alone = None
                await self._stop()

    async def _stop(self) -> None:
        self._stopping = True
        for scope in list(self._tasks):
            scope.cancel()
        await self._all_ended()
        self._spawn = _closed

    async def _all_ended(self) -> None:
        """Wait until no task is left, whoever cancels this."""
        cancellation = None
        with anyio.CancelScope(shield=True):
            while self._tasks:
                try:
                    await self._ended.wait()
                except anyio.get_cancelled_exc_class() as error:  # one of asyncio's own, which knows no scopes
                    cancellation = error
        if cancellation is not None:
            raise cancellation

    def __repr__(self) -> str:
        state = "new" if not self._opened else "open" if self._running else "closed"
        return f"<TaskOwner of {self._kind}, {state}>"


class Signal:
    """Wakes the tasks that wait for something to change. Making one needs no running loop.

    The rule for those who wait is to look first, and to wait without an await between::

        while not queue:
            await changed.wait()

    So a :meth:`set` while nobody waits may leave nothing behind: whoever comes later sees the change when it looks.
    And one for which nobody waits costs nothing, however often it comes.
    """

    __slots__ = ("_event", "_new_event")

    def __init__(self) -> None:
        self._event: anyio.Event | None = None
        self._new_event: Callable[[], anyio.Event] = anyio.Event

    @property
    def awaited(self) -> bool:
        """Whether a task waits. One that was cancelled counts until the next :meth:`set`."""
        return self._event is not None

    def set(self) -> None:
        """Wake all that wait now. Does not block."""
        event = self._event
        if event is not None:
            self._event = None
            event.set()

    def wait(self) -> Awaitable[None]:
        """Wait for the next :meth:`set`. What is waited for may have changed back by then: look again.

        Not a coroutine function, for hot loops wait here: it hands on what the event gives.
        """
        event = self._event
        if event is None:
            event = self._event = self._new_event()
            self._new_event = type(event)  # the event loop's own: to find out which one runs takes as long as the rest
        return event.wait()

    def __repr__(self) -> str:
        return "<Signal, awaited>" if self.awaited else "<Signal>"


class _Begun:
    """What a task says when it has begun, and who waits for that."""

    __slots__ = ("_error", "_event", "_value", "begun")

    def __init__(self) -> None:
        self.begun = False
        self._event = anyio.Event()
        self._error: BaseException | None = None
        self._value: Any = None

    def started(self, value: Any = None) -> None:
        """Take note, and pass on."""
        self.begun, self._value = True, value
        self._event.set()

    def fail(self, error: BaseException) -> None:
        """Pass on that it will not begin."""
        if not self.begun:
            self._error = error
            self._event.set()

    async def wait(self) -> Any:
        """Return what the task has given, or raise what has ended it."""
        await self._event.wait()
        if self._error is not None:
            raise self._error
        return self._value


def _closed(*_: object) -> object:
    raise RuntimeError("no task can be started: what it belongs to is not open")
