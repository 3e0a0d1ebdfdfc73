"""What is opened and closed: in any tasks of one event loop, as a whole with the parts that it opens for itself."""

from __future__ import annotations

import logging
import warnings
from contextlib import AsyncExitStack, contextmanager, suppress
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, ClassVar, Final, Self

from orbit_net._base.aio.backend import current_backend
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator
    from types import TracebackType


_log = logging.getLogger("orbit_net.containment")


class Openable:
    """What is opened and closed: by ``async with``, or by :meth:`open` and :meth:`aclose`, from whichever tasks.

    The two ways differ in one thing. KeyboardInterrupt and SystemExit that a user's code raises in the background, and
    defects of ours, end the block that stands around them; without one, :meth:`aclose` raises them.

    Both come from one event loop, in which it is used as well. When that has ended, :meth:`aclose` has nothing to do.
    """

    __slots__ = ()

    async def open(self) -> Any:
        """Begin, and return what ``async with`` gives. Raises :class:`ConfigurationError` the second time."""
        raise NotImplementedError

    async def aclose(self) -> None:
        """End; nothing of it runs any more when this returns. Cancellation makes it short, and loses no task.

        May be called more than once, and before :meth:`open`. Raises :class:`ConfigurationError` in another event loop
        while its own is there: only that can end what runs in it.
        """
        raise NotImplementedError

    def close(self) -> None:
        """Begin the same end from where nothing can be awaited: callbacks, signal handlers. Does not wait.

        :meth:`aclose` waits for the end. What fails in the background is logged. No effect where no event loop runs.
        """
        with suppress(RuntimeError):
            spawn = current_backend().spawn
            ending = _End()
            ending.task = spawn(ending.run, self)

    async def __aenter__(self) -> Self:
        entering = _whole.set(_BLOCK)
        try:
            opened: Self = await self.open()
        finally:
            _whole.reset(entering)
        return opened

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.aclose()


class _End:
    """A task that closes something, and is kept by nobody else: asyncio forgets tasks that it does not run now."""

    _all: ClassVar[set[_End]] = set()
    task: object = None

    async def run(self, life: Openable) -> None:
        self._all.add(self)
        try:
            await life.aclose()
        except Exception:  # noqa: BLE001 - there is nobody to take it
            _log.error("closing %r failed", life, exc_info=True)
        finally:
            self._all.discard(self)


class RootResource:
    """What a user opens at once; ``kind`` names it: "a node"."""

    __slots__ = ("_forsaken", "kind")

    def __init__(self, kind: str) -> None:
        self.kind = kind
        self._forsaken = False

    @property
    def entered(self) -> bool:
        """Whether a block of the user stands around it, which closes it."""
        return self is _BLOCK

    def forsake(self) -> None:
        """Say, once for all of its parts, that the event loop has ended and nobody has closed this."""
        if not self._forsaken and not self.entered:
            self._forsaken = True
            with suppress(ResourceWarning):  # where warnings are errors: there is nobody to take it
                warnings.warn(f"{self.kind} was not closed before the event loop ended", ResourceWarning, stacklevel=2)


_BLOCK: Final = RootResource("a block")
_whole: ContextVar[RootResource | None] = ContextVar("whole", default=None)
"""What is being opened now; None outside of that."""


def whole_of(kind: str) -> RootResource:
    """Return what an object of this kind is opened as a part of; itself, if nothing else is being opened."""
    return _whole.get() or RootResource(kind)


@contextmanager
def opening(kind: str) -> Iterator[None]:
    """Have what is opened inside be parts of an object of this kind, or of what that is a part of itself."""
    opened = _whole.set(whole_of(kind))
    try:
        yield
    finally:
        _whole.reset(opened)


def begin_anew() -> None:
    """Have what this task opens from now on be whole: it was started while something else was being opened."""
    _whole.set(None)


async def close_in_turn(*closers: Callable[[], Awaitable[object]]) -> None:
    """Await the closers of an object's parts one by one, each whatever becomes of those before it.

    Everyone who closes the object does so: a part may be closed already, and yet have a block to leave.
    """
    async with AsyncExitStack() as stack:
        for closer in reversed(closers):
            stack.push_async_callback(closer)


def entered_twice(kind: str) -> ConfigurationError:
    """Return the error of one who enters an object again: what it had is closed, and so it would not begin anew."""
    return ConfigurationError(f"{kind} can be entered once; make a new one")


def opened_elsewhere(kind: str) -> ConfigurationError:
    """Return the error of one who uses an object in another event loop: he would wait for what does not run there."""
    return ConfigurationError(f"{kind} belongs to the event loop that it was opened in; open another one in this loop")
