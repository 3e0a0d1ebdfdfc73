"""Ties a blocking channel or server to its async counterpart on the background event loop thread."""

from __future__ import annotations

import socket
import sys
from contextvars import Context
from typing import TYPE_CHECKING, Generic, Self, TypeVar

from orbit_net._base.aio.lifecycle import Openable
from orbit_net._rpc.sync.loop_thread import LoopThread, current_loop, running
from orbit_net._rpc.sync.loops import MAIN, loop_thread, numbered
from orbit_net._rpc.sync.threads import is_starting
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Callable
    from types import TracebackType


Kind = TypeVar("Kind", bound=Openable)


class _Opened(dict[LoopThread, Kind]):
    """The open objects by loop, which are closed when this is collected."""

    is_collected = False

    def __del__(self, is_finalizing: Callable[[], bool] = sys.is_finalizing) -> None:
        self.is_collected = True
        # A finalizing interpreter runs no loop, and may have cleared the globals of any module.
        while self and not is_finalizing():
            thread, opened = self.popitem()
            thread.dismiss(opened)


class LoopBound(Generic[Kind]):
    """The result of ``make()``, opened on first use, and closed on request, on garbage collection or at exit.

    A forked process creates and opens a new one. So does each further loop, except for a ``server``. ``name`` appears
    in errors: "the channel".
    """

    def __init__(self, name: str, make: Callable[[], Kind], *, server: bool = False) -> None:
        self._is_server = server
        self._name = name
        self._make = make
        self._object = make()  # now, so that invalid arguments raise here
        self._is_new = True
        self._opened = _Opened[Kind]()
        self._closed = False

    @property
    def object(self) -> Kind:
        """The async object of this process's main loop, for inspection. It may not be open."""
        return self._object

    @property
    def closed(self) -> bool:
        """Whether :meth:`close` was called."""
        return self._closed

    def on_loop(self) -> tuple[LoopThread, Kind]:
        """Return a loop that the caller can wait for, and its open object. Raises :class:`ConfigurationError`."""
        thread = numbered(MAIN) if self._is_server else loop_thread()
        if not self._is_server and ((here := current_loop()) is not None or is_starting()):
            _check_target(here, getattr(self._object, "target", ""))
        if thread not in self._opened and not self._closed:
            if self._opened.is_collected:  # by the collection whose finalizer is calling
                self._opened = _Opened()
            # In an empty context, so that background tasks do not inherit this call's deadline.
            Context().run(thread.run, self._open, thread)
        return thread, self.on(thread)

    def on(self, thread: LoopThread | None) -> Kind:
        """Return the object that :meth:`on_loop` has opened on a loop."""
        opened = None if self._closed or thread is None else self._opened.get(thread)
        if opened is None:
            raise ConfigurationError(f"{self._name} is closed; create a new one")
        return opened

    async def _open(self, thread: LoopThread) -> None:
        # Two threads may race here. Opening a channel or server never suspends, so this is atomic.
        if thread in self._opened or self._closed:
            return
        is_main = thread is numbered(MAIN)
        opened = self._object if is_main and self._is_new else self._make()
        if is_main:
            self._object, self._is_new = opened, False
        await opened.open()
        thread.resources[opened] = None
        self._opened[thread] = opened
        if self._closed:  # by another thread, which may have missed it
            thread.dismiss(opened)  # type: ignore[unreachable]

    def close(self) -> None:
        """Close the objects, and wait for that where possible. Idempotent, and allowed before any was opened."""
        self._closed = True
        for thread, opened in self._opened.copy().items():
            if thread.gone is None and thread.can_be_awaited():
                thread.run(_close, thread, opened)
            else:
                thread.dismiss(opened)


async def _close(thread: LoopThread, opened: Openable) -> None:
    await opened.aclose()
    thread.resources.pop(opened, None)


def _check_target(here: LoopThread | None, target: str) -> None:
    """Raise :class:`ConfigurationError` if a target's server runs on a loop that the call would block.

    Without ``here``, the caller is a thread whose start any loop may be waiting for.
    """
    for loop in running.copy():
        for resource in loop.resources.copy() if here is None or loop.is_blocked_by(here) else ():
            if any(_may_reach(target, served) for served in getattr(resource, "addresses", ())):
                raise ConfigurationError(
                    f"a blocking call to {target} cannot be made in the event loop that runs its server, where async "
                    "handlers and some finalizers run; make it in another thread, or await orbit_net.client"
                )


def _may_reach(target: str, served: str) -> bool:
    host, _, port = served.rpartition(":")
    if not port.isdigit():  # a Unix socket
        return target.rpartition(":")[2].lstrip("/") == port.lstrip("/")
    names = (host, "localhost", "127.0.0.1", "[::1]", "[::]", "0.0.0.0", socket.gethostname())
    return any(f"{name}:{port}/" in f"{target}/" for name in names)  # a URL may continue with a path


class BlockingResource(Generic[Kind]):
    """The context manager protocol of a blocking object whose async counterpart is ``_bound``."""

    _bound: LoopBound[Kind]

    def close(self) -> None:
        """Close, and wait until all connections have ended. Open calls fail with UNAVAILABLE."""
        self._bound.close()

    def __enter__(self) -> Self:
        self._bound.on_loop()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()
