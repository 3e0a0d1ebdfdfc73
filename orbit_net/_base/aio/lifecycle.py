"""The lifecycle of async resources, which may be opened and closed from different tasks of one event loop."""

from __future__ import annotations

import warnings
from contextlib import AsyncExitStack, contextmanager, suppress
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Final, Self

import anyio

from orbit_net._base.aio.backend import current_backend
from orbit_net._base.aio.closing import BackgroundClose
from orbit_net._base.aio.user_errors import is_scope_cancelled, leaves_of
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator
    from types import TracebackType

    from orbit_net._base.aio.backend import EventLoop


class Openable:
    """An async resource. Use ``async with``, or :meth:`open` and :meth:`aclose` from any tasks of one event loop.

    A KeyboardInterrupt or SystemExit in a background task, or an internal error, cancels the ``async with`` block and
    is raised from it. Without a block, :meth:`aclose` raises it. After the event loop has closed, :meth:`aclose` has no
    effect.
    """

    __slots__ = ()
    _opened_on: EventLoop | None = None

    def _bind_loop(self) -> None:
        """Record the event loop, in :meth:`open`."""
        if self._opened_on is None or self._opened_on.has_ended():
            self._opened_on = current_backend()  # type: ignore[misc]  # the subclasses that call this have a dict

    def _check_loop(self, kind: str) -> None:
        """Raise :class:`ConfigurationError` in another event loop, unless the resource's own has closed."""
        home = self._opened_on
        if home is not None and home.is_elsewhere() and not home.has_ended():
            raise opened_elsewhere(kind)

    async def open(self) -> Any:
        """Open the resource and return what ``async with`` yields. Raises :class:`ConfigurationError` if repeated."""
        raise NotImplementedError

    async def aclose(self) -> None:
        """Close the resource and wait for its tasks. Cancellation skips the graceful part, but leaks no task.

        Idempotent, and allowed before :meth:`open`. Raises :class:`ConfigurationError` in another event loop, unless
        the resource's own has closed. Code that the resource itself runs, such as a handler or an actor's method, only
        starts the close and is then cancelled by it.
        """
        raise NotImplementedError

    def close(self) -> None:
        """Start closing from synchronous code, such as a callback, a signal handler or another thread. Does not wait.

        Errors are logged, and :meth:`aclose` waits for completion. No effect without a running event loop.
        """
        if self._opened_on is not None and self._opened_on.hand_over(self.close):
            return
        with suppress(RuntimeError):
            BackgroundClose(self.aclose)

    async def __aenter__(self) -> Self:
        entering = _root.set(_BLOCK)
        try:
            opened: Self = await self.open()
        finally:
            _root.reset(entering)
        return opened

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await exit_block(self.aclose(), error)


async def exit_block(cleanup: Awaitable[object], error: BaseException | None) -> bool:
    """Await the ``cleanup`` of an ``async with`` block that has ended with ``error``. Return whether it has finished.

    The cancellation of a scope does not replace that error: the scope would absorb it, and the failed block would look
    successful. That cancellation recurs at the next await. asyncio's ``Task.cancel()`` does not, and propagates.
    """
    try:
        await cleanup
    except BaseException as raised:
        if error is None or not _is_from_scope(raised):
            raise
        return False
    return True


def _is_from_scope(error: BaseException) -> bool:
    try:
        cancellation = anyio.get_cancelled_exc_class()
        return is_scope_cancelled() and all(isinstance(leaf, cancellation) for leaf in leaves_of(error))
    except RuntimeError:  # the event loop has ended
        return False


class RootResource:
    """The root of a tree of resources: the one that the user opened. ``kind`` names it in messages: "a node"."""

    __slots__ = ("_warned", "kind")

    def __init__(self, kind: str) -> None:
        self.kind = kind
        self._warned = False

    @property
    def entered(self) -> bool:
        """Whether an ``async with`` block owns the resource and will close it."""
        return self is _BLOCK

    def warn_unclosed(self) -> None:
        """Emit one ResourceWarning for the whole tree: the event loop ended before it was closed."""
        if not self._warned and not self.entered:
            self._warned = True
            with suppress(ResourceWarning):  # if warnings are errors, there is no caller to raise it to
                warnings.warn(f"{self.kind} was not closed before the event loop ended", ResourceWarning, stacklevel=2)


_BLOCK: Final = RootResource("a block")
_root: ContextVar[RootResource | None] = ContextVar("whole", default=None)
"""The root of the resource that is being opened, if any."""


def root_of(kind: str) -> RootResource:
    """Return the root that is being opened, or a new one of this kind."""
    return _root.get() or RootResource(kind)


@contextmanager
def opening(kind: str) -> Iterator[None]:
    """Make the resources opened in this block parts of the current root, or of a new one of this kind."""
    opened = _root.set(root_of(kind))
    try:
        yield
    finally:
        _root.reset(opened)


def detach_from_root() -> None:
    """Detach this task from the root that was being opened when it was started."""
    if _root.get() is not None:
        _root.set(None)


async def close_in_turn(*closers: Callable[[], Awaitable[object]]) -> None:
    """Await the closers in order, each even if an earlier one fails.

    Run it on every close: a part that is already closed may still have a block to exit.
    """
    async with AsyncExitStack() as stack:
        for closer in reversed(closers):
            stack.push_async_callback(closer)


def entered_twice(kind: str) -> ConfigurationError:
    """Return the error for opening a resource a second time."""
    return ConfigurationError(f"{kind} can be entered once; make a new one")


def opened_elsewhere(kind: str) -> ConfigurationError:
    """Return the error for using a resource in another event loop, where waiting for it would hang."""
    return ConfigurationError(f"{kind} belongs to the event loop that it was opened in; open another one in this loop")
