"""Support for the blocking API in Pyodide, the build of Python for WebAssembly.

Pyodide has one thread and one event loop, so a caller that blocked the thread would stop the loop too. The caller
therefore waits by suspending its stack, while the loop keeps running. That needs a WebAssembly feature called
JavaScript Promise Integration (JSPI).
"""

from __future__ import annotations

import time
from importlib import import_module
from math import inf
from typing import TYPE_CHECKING, Any, Final

from orbit_net._base.aio.backend import asyncio_module
from orbit_net._rpc.sync.loop_thread import LoopThread, running
from orbit_net._rpc.sync.threads import Threads
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Callable

_WAIT_SLICE: Final = 1.0


def _suspender() -> Callable[[Any], object]:
    """Return the function that blocks until an awaitable is done. Raises :class:`ConfigurationError`."""
    ffi = import_module("pyodide.ffi")
    if not ffi.can_run_sync():
        raise ConfigurationError(
            "a blocking call cannot wait here: Pyodide needs JavaScript Promise Integration (JSPI), and code that was "
            "started by runPythonAsync or callPromising; otherwise await orbit_net.client or grpc.aio"
        )
    run_sync: Callable[[Any], object] = ffi.run_sync
    return run_sync


class _Lock:
    """A lock that is acquired once and then released once, as the blocking API uses its locks."""

    def __init__(self) -> None:
        self.released = asyncio_module().get_event_loop().create_future()

    def acquire(self) -> None:
        pass

    def release(self) -> None:
        self.released.set_result(None)


class _Stacks(Threads):
    """Callbacks of the event loop in the place of threads. Each has a stack of its own, which it can suspend."""

    def __init__(self) -> None:
        super().__init__()
        self.new_lock: Callable[[], Any] = _Lock

    def start(self, function: Callable[..., object], *args: Any) -> None:
        asyncio_module().get_event_loop().call_soon(function, *args)

    def acquire(self, lock: Any, timeout: float = inf, unless: Callable[[], object] = bool) -> bool:
        deadline = time.monotonic() + timeout
        while not lock.released.done() and (left := deadline - time.monotonic()) > 0 and not unless():
            _suspender()(asyncio_module().wait([lock.released], timeout=min(left, _WAIT_SLICE)))
        return bool(lock.released.done())


class BrowserLoop(LoopThread):
    """Pyodide's own event loop. A suspended caller does not block it, so code on the loop may wait too."""

    def __init__(self) -> None:
        super().__init__()
        self.threads = _Stacks()
        self._loop = asyncio_module().get_event_loop()
        running.append(self)

    @property
    def is_current(self) -> bool:
        return True

    def can_be_awaited(self) -> bool:
        return bool(import_module("pyodide.ffi").can_run_sync())

    def check_caller(self) -> None:
        _suspender()

    def _submit(self, job: Callable[[], object]) -> None:
        self._loop.call_soon(job)
