"""The API of ``grpclib.utils``: close servers on SIGINT or SIGTERM."""

from __future__ import annotations

import signal
import sys
import warnings
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Protocol

import anyio

from orbit_net._base.aio.backend import asyncio_module, loop_caller, running_loop
from orbit_net._base.fork import reset_signal_in_child
from orbit_net.grpclib._forwarding import other_names

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterator

__all__ = ["graceful_exit"]
__getattr__ = other_names(__name__)


class Closable(Protocol):
    """An object with a server's ``close`` method."""

    def close(self) -> None:
        """Close it. Raises :class:`RuntimeError` if it was not started."""


@contextmanager
def graceful_exit(
    servers: Collection[Closable],
    *,
    loop: Any = None,
    signals: Collection[int] = (signal.SIGINT, signal.SIGTERM),
) -> Iterator[None]:
    """Close ``servers`` on the first of ``signals``. A second signal, or one before they start, exits the process.

    The exit is a :class:`SystemExit` with the status 128 plus the signal number. On asyncio it propagates from the
    event loop; on trio it cancels this block and propagates from it. Main thread only; not available on Windows.

    Example::

        with graceful_exit([server]):
            await server.start("127.0.0.1", 50051)
            await server.wait_closed()
    """
    if loop is not None:
        warnings.warn("loop is not needed: it is the one that runs", DeprecationWarning, stacklevel=3)
    loop = loop or _current_loop()
    if hasattr(loop, "add_signal_handler"):
        stages = _Stages(servers, sys.exit)
        for number in set(signals):
            loop.add_signal_handler(number, stages.next, number)
            reset_signal_in_child(number)
        try:
            yield
        finally:
            for number in set(signals):
                loop.remove_signal_handler(number)
    else:
        with _exit_of_trio(servers, signals):
            yield


@contextmanager
def _exit_of_trio(servers: Collection[Closable], signals: Collection[int]) -> Iterator[None]:
    """Exit from the block itself, because trio treats an exception in a callback as an internal error."""
    codes: list[int] = []
    scope, soon = anyio.CancelScope(), loop_caller()

    def leave(code: int) -> None:
        codes.append(code)
        scope.cancel()

    stages = _Stages(servers, leave)
    before = {number: signal.signal(number, lambda number, _: soon(stages.next, number)) for number in set(signals)}
    for number in before:
        reset_signal_in_child(number)
    try:
        with scope:
            yield
    finally:
        for number, handler in before.items():
            signal.signal(number, signal.SIG_DFL if handler is None else handler)
    if codes:
        sys.exit(codes[0])


class _Stages:
    """What happens at each signal: ``leave`` is given the code of the program's end."""

    def __init__(self, servers: Collection[Closable], leave: Callable[[int], object]) -> None:
        self._servers = servers
        self._leave = leave
        self._closed = False

    def next(self, number: int) -> None:
        """Close the servers; or leave, the second time, and where one of them would start after that."""
        again, self._closed = self._closed, True
        if again or {_close(server) for server in self._servers} - {True}:
            self._leave(128 + number)


def _close(server: Closable) -> bool:
    try:
        server.close()
    except RuntimeError:
        return False
    return True


def _current_loop() -> Any:
    """Return the loop that runs, or the one of asyncio that is set for this thread, which will."""
    try:
        return running_loop()
    except RuntimeError:
        return asyncio_module().get_event_loop()
