"""``grpc.server()``: a server on the background event loop, whose handlers run in a thread pool."""

from __future__ import annotations

import sys
import threading
import time
from contextlib import suppress
from contextvars import Context
from typing import TYPE_CHECKING, Any, Final

import anyio

from orbit_net._base.aio.closing import waiting_thread
from orbit_net._rpc.sync.loops import server_loop
from orbit_net._rpc.sync.operation import Operation
from orbit_net.errors import ConfigurationError
from orbit_net.grpcio._common import unsupported
from orbit_net.grpcio._context import ThreadContext
from orbit_net.grpcio._handlers import _HandlerCallDetails, validate_generic_rpc_handlers
from orbit_net.grpcio._interfaces import Server
from orbit_net.grpcio._server_core import BaseServer, shut_down
from orbit_net.grpcio._servicers import Servicers

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from concurrent.futures import Executor

    from orbit_net._rpc.server.server import Server as NativeServer
    from orbit_net._rpc.sync.loop_thread import LoopThread
    from orbit_net.grpcio._interfaces import GenericRpcHandler, ServerInterceptor
    from orbit_net.grpcio._types import Compression

__all__ = ["_Context", "_HandlerCallDetails", "_Server", "_validate_generic_rpc_handlers", "server"]

# grpcio's private names, which other packages import.
_Context = ThreadContext
_validate_generic_rpc_handlers = validate_generic_rpc_handlers

_WAIT_SLICE: Final = 0.1
"""Seconds per wait for termination. On Windows, Ctrl-C is noticed only between two waits."""


class _Stopped(threading.Event):
    """The end of a server. One of its own handlers waits for the other calls only, and can then respond."""

    def __init__(self, thread: LoopThread | None, native: NativeServer) -> None:
        super().__init__()
        self._thread = thread
        self._native = native

    def wait(self, timeout: float | None = None) -> bool:
        if self._thread is None or self._native._own_call() is None:
            return super().wait(timeout)
        waiting_thread.set(threading.get_ident())
        return self._thread.run(_wait_in_handler, self._native, timeout)


async def _wait_in_handler(native: NativeServer, timeout: float | None) -> bool:
    with anyio.move_on_after(timeout):
        await native.wait_closed()
        return True
    return False


class _Server(BaseServer, Server):
    """The blocking server. As in grpcio, it stops when it is garbage-collected."""

    _thread: LoopThread | None = None

    def __init__(self, *arguments: Any) -> None:
        self._lock = threading.RLock()  # a signal handler may call stop()
        self._stops: list[threading.Event] = []
        self._terminated = threading.Event()
        super().__init__(*arguments)

    def start(self) -> None:
        """Start accepting calls. Raises :class:`ValueError` the second time."""
        with self._lock:
            if self._thread is not None:
                raise ValueError("the server was already started; create a new one")
            thread = server_loop()
            # In an empty context, which handlers would otherwise inherit.
            Context().run(thread.run, self._start, thread)
            self._thread = thread

    async def _start(self, thread: LoopThread) -> None:
        await self._native.open()
        thread.resources[self._native] = None
        await self._listen()

    def _port_added(self) -> None:
        if self._stops:
            self._release_ports()
        elif self._thread is not None:
            Context().run(self._thread.run, self._listen)

    def stop(self, grace: float | None) -> threading.Event:
        """Reject new calls, and cancel open ones after ``grace`` seconds. The event is set when all have ended."""
        with self._lock:
            thread = self._thread
            self._release_ports()
        stopped = self._begin_stop(thread, grace)
        if thread is not None and not stopped.is_set():
            with suppress(ConfigurationError):  # in the loop's own thread, or at exit
                thread.run(_until_rejecting, self._native, stopped)
        return stopped

    def _begin_stop(self, thread: LoopThread | None, grace: float | None) -> threading.Event:
        """Start the shutdown in the background, and return the event of its end."""
        # A new event: a signal handler may wait for it while the interrupted wait_for_termination() holds its own.
        stopped = _Stopped(thread, self._native)
        if thread is None or self._terminated.is_set():
            stopped.set()
            return stopped
        self._stops.append(stopped)
        events = stopped, self._terminated
        try:
            # In an empty context: the shutdown is not part of a handler that starts it.
            thread.begin(Context().run(Operation, _stop, (thread, self._native, grace, events), thread.threads))
        except ConfigurationError:  # the program is exiting, or this is a forked child
            for event in events:
                event.set()
        return stopped

    def wait_for_termination(self, timeout: float | None = None) -> bool:
        """Wait until the server has stopped. Return True if ``timeout`` expired first."""
        if self._native._own_call() is not None:
            return not _Stopped(self._thread, self._native).wait(timeout)
        deadline = float("inf") if timeout is None else time.monotonic() + timeout
        while not self._terminated.wait(min(_WAIT_SLICE, max(0.0, deadline - time.monotonic()))):
            if time.monotonic() >= deadline:
                return not any(event.is_set() for event in self._stops)
        return False

    def __del__(self, is_finalizing: Callable[[], bool] = sys.is_finalizing) -> None:
        self._release_ports()
        if self._thread is not None and not self._stops and not is_finalizing():
            self._begin_stop(self._thread, None)


async def _stop(
    thread: LoopThread, native: NativeServer, grace: float | None, events: Sequence[threading.Event]
) -> None:
    try:
        await shut_down(native, grace)
    finally:
        thread.resources.pop(native, None)
        for event in events:
            event.set()


async def _until_rejecting(native: NativeServer, stopped: threading.Event) -> None:
    """Wait until a stopping server has closed its ports, so that no call that starts after ``stop()`` is served."""
    while native._acceptor.listening and not stopped.is_set():  # noqa: ASYNC110 - a few iterations of the loop
        await anyio.sleep(0.001)


def server(
    thread_pool: Executor | None,
    handlers: Sequence[GenericRpcHandler] | None = None,
    interceptors: Sequence[ServerInterceptor] | None = None,
    options: Sequence[tuple[str, Any]] | None = None,
    maximum_concurrent_rpcs: int | None = None,
    compression: Compression | None = None,
    xds: bool = False,
) -> _Server:
    """Create a server whose handlers run in threads.

    Args:
        thread_pool: Runs the handlers. A streaming handler holds a thread for its whole call.
        handlers: Generic handlers, which are tried in order.
        interceptors: Run before each call's handler is chosen, the first one outermost.
        options: Pairs of a name and a value. Unknown ones are ignored.
        maximum_concurrent_rpcs: Further calls fail with RESOURCE_EXHAUSTED. None for no limit.
        compression: The default compression of responses.
        xds: Must be false: xDS is not supported.
    """
    if xds:
        raise unsupported("xDS")
    servicers = Servicers(thread_pool, interceptors=interceptors, maximum_concurrent_rpcs=maximum_concurrent_rpcs)
    return _Server(servicers, handlers, options, compression)
