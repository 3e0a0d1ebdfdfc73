"""Something asynchronous that lives in the loop thread, for an object whose user blocks."""

from __future__ import annotations

from contextvars import Context
from typing import TYPE_CHECKING, Generic, Self, TypeVar

from orbit_net._base.aio.tasks import Openable
from orbit_net._rpc.sync.loop_thread import LoopThread, loop_thread
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Callable
    from types import TracebackType


Kind = TypeVar("Kind", bound=Openable)


class LoopBound(Generic[Kind]):
    """What ``make()`` returns: opened when it is first needed, closed when asked for, dropped, or the program ends.

    In a process that was forked it is made and opened anew. ``name`` is what errors call it: "the channel".
    """

    def __init__(self, name: str, make: Callable[[], Kind]) -> None:
        self._name = name
        self._make = make
        self._object = make()  # now, for the errors of whoever gives what it cannot be made of
        self._thread: LoopThread | None = None
        self._closed = False

    @property
    def object(self) -> Kind:
        """The one of this process, to look at; it may not be open."""
        return self._object

    def at_home(self) -> tuple[LoopThread, Kind]:
        """Return where it lives, and itself, open. Raises :class:`ConfigurationError` after :meth:`close`."""
        thread = loop_thread()
        if self._thread is not thread:
            # Not in the context of this call, whose deadline is not that of what lives on.
            Context().run(thread.run, self._open, thread)
        if self._closed:
            raise ConfigurationError(f"{self._name} is closed; make a new one")
        return thread, self._object

    async def _open(self, thread: LoopThread) -> None:
        # Two threads may want it at once; to open a channel or a server waits for nothing, so neither comes in between.
        if self._thread is thread or self._closed:
            return
        if self._thread is not None:
            self._object = self._make()
        await self._object.open()
        thread.keep(self._object)
        self._thread = thread

    def close(self) -> None:
        """Close it, and wait for that. May be called more than once, and before it was opened."""
        self._closed = True
        if self._thread is not None and self._thread.gone is None:
            self._thread.run(self._close, self._thread)

    async def _close(self, thread: LoopThread) -> None:
        await self._object.aclose()
        thread.forget(self._object)

    def __del__(self) -> None:
        thread = getattr(self, "_thread", None)  # there is none if make() has raised
        if thread is not None and not self._closed:
            thread.dismiss(self._object)


class ResidentBlock(Generic[Kind]):
    """What a user who blocks opens by ``with``, and closes: ``_resident`` lives in the loop thread for it."""

    _resident: LoopBound[Kind]

    def close(self) -> None:
        """Close, and wait until the connections have ended: calls that are open fail with UNAVAILABLE."""
        self._resident.close()

    def __enter__(self) -> Self:
        self._resident.at_home()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()
