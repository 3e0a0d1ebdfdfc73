"""Ties a blocking channel or server to its async counterpart on the background event loop thread."""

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
    """The result of ``make()``, opened on first use, and closed on request, on garbage collection or at exit.

    A forked process creates and opens a new one. ``name`` appears in errors: "the channel". ``pin`` is that of
    :meth:`LoopThread.keep`.
    """

    def __init__(self, name: str, make: Callable[[], Kind], *, pin: bool = True) -> None:
        self._pin = pin
        self._name = name
        self._make = make
        self._object = make()  # now, so that invalid arguments raise here
        self._thread: LoopThread | None = None
        self._closed = False

    @property
    def object(self) -> Kind:
        """The async object of this process, for inspection. It may not be open."""
        return self._object

    def at_home(self) -> tuple[LoopThread, Kind]:
        """Return the loop thread and the open object. Raises :class:`ConfigurationError` after :meth:`close`."""
        thread = loop_thread()
        if self._thread is not thread:
            # In an empty context, so that background tasks do not inherit this call's deadline.
            Context().run(thread.run, self._open, thread)
        if self._closed:
            raise ConfigurationError(f"{self._name} is closed; create a new one")
        return thread, self._object

    async def _open(self, thread: LoopThread) -> None:
        # Two threads may race here. Opening a channel or server never suspends, so this is atomic.
        if self._thread is thread or self._closed:
            return
        if self._thread is not None:
            self._object = self._make()
        await self._object.open()
        thread.keep(self._object, pin=self._pin)
        self._thread = thread

    def close(self) -> None:
        """Close the object and wait for that. Idempotent, and allowed before it was opened."""
        self._closed = True
        if self._thread is not None and self._thread.gone is None:
            self._thread.run(self._close, self._thread)

    async def _close(self, thread: LoopThread) -> None:
        await self._object.aclose()
        thread.forget(self._object)

    def __del__(self) -> None:
        thread = getattr(self, "_thread", None)  # unset if make() raised
        if thread is not None and not self._closed:
            thread.dismiss(self._object)


class BlockingResource(Generic[Kind]):
    """The context manager protocol of a blocking object whose async counterpart is ``_bound``."""

    _bound: LoopBound[Kind]

    def close(self) -> None:
        """Close, and wait until all connections have ended. Open calls fail with UNAVAILABLE."""
        self._bound.close()

    def __enter__(self) -> Self:
        self._bound.at_home()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()
