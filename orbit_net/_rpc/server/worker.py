"""The supervisor's handle on one server worker, which is a process or a thread.

With ``serve_workers(threads=True)``, the workers call your server factory one after another, each in its own thread and
with empty context variables. ``serve_workers`` checks for the GIL only after the factories have run, because a factory
may import an extension that turns the GIL on. Each connection stays on one thread.

A thread cannot be killed. If a worker's event loop is still blocked 10 seconds after the ``grace`` period has ended,
the worker is logged and abandoned. Its connections stay open, and its calls still count towards a shared
``ConcurrencyLimit``. As with ``serve()``, Python does not exit while a blocking handler is still running.
"""

from __future__ import annotations

import logging
import signal
import socket
from abc import ABC, abstractmethod
from contextlib import suppress
from contextvars import Context
from threading import Thread
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._base.fork import close_in_child
from orbit_net._base.switches import load_control
from orbit_net._rpc.server.worker_program import (
    BLOCKED_SIGNALS,
    CLOSE,
    DRAIN,
    FAILED,
    SERVING,
    run_worker,
    run_worker_thread,
)
from orbit_net._rpc.transport.sockets.shared_address import ProcessSockets

if TYPE_CHECKING:
    from orbit_net._base.aio.tasks import Signal
    from orbit_net._rpc.server.worker_program import WorkerPlan

_log: Final = logging.getLogger("orbit_net.server")

_WORKER_POLL: Final = 1.0
"""Seconds between liveness checks. A worker's sentinel does not fire if its own children have inherited it."""
_EXIT_DELAY: Final = 0.01
"""The approximate delay in seconds between a worker closing its descriptors and its exit being visible."""


class Worker(ABC):
    """A handle on one worker. ``serving`` is true once it accepts connections, which sets ``changed``."""

    def __init__(self, number: int, changed: Signal) -> None:
        self.number = number
        self.serving = False
        self.reason = ""
        """The error that the worker has reported, if any."""
        self._changed = changed
        self._control, self._child_control = socket.socketpair()
        self._control.setblocking(False)
        close_in_child(self._control)  # or the worker would not notice that the supervisor has ended

    async def run(self) -> None:
        """Start the worker and wait until it exits. Cancellation leaves it running."""
        try:
            self._start()
        except (OSError, RuntimeError) as error:  # out of processes, threads, descriptors or memory
            self.reason = str(error)
            return
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._receive)
            await self._wait()
            tasks.cancel_scope.cancel()
        self._read()  # it may have reported an error just before it exited

    async def _receive(self) -> None:
        with suppress(anyio.ClosedResourceError):
            while self._read():
                await anyio.wait_readable(self._control)
        self._changed.set()

    def _read(self) -> bool:
        """Read the worker's status messages. Return whether its control socket is still open."""
        try:
            data = self._control.recv(4_096)
        except BlockingIOError:
            return True
        except OSError:
            return False
        if data.startswith(SERVING):
            self.serving = True
            self._changed.set()
        if FAILED in data:
            self.reason = data.partition(FAILED)[2].decode(errors="replace")
        return bool(data)

    def drain(self) -> None:
        """Order the worker to finish its calls and exit. Does not wait."""
        self._order(DRAIN)

    def close(self) -> None:
        """Order the worker to close its connections and exit immediately. Does not wait."""
        self._order(CLOSE)

    def _order(self, order: bytes) -> None:
        with suppress(OSError):  # it has exited
            self._control.send(order)

    def release(self) -> None:
        """Close the control socket after the worker has exited. Idempotent."""
        if self._control.fileno() != -1:
            anyio.notify_closing(self._control)
            self._control.close()

    @abstractmethod
    def _start(self) -> None: ...

    @abstractmethod
    async def _wait(self) -> None:
        """Wait until :attr:`is_alive` is false."""

    @property
    @abstractmethod
    def is_alive(self) -> bool:
        """Whether the worker has started and not exited."""

    @abstractmethod
    def kill(self) -> None:
        """Make :attr:`is_alive` false soon, without the worker's cooperation. Does not wait."""

    @property
    @abstractmethod
    def end(self) -> str:
        """The worker's exit reason, for log messages."""

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self}, {'serving' if self.serving else 'starting'}>"


class WorkerProcess(Worker):
    """A worker in a spawned process: forking a process with a running event loop would copy half of that loop."""

    def __init__(self, number: int, plan: WorkerPlan, sockets: ProcessSockets, changed: Signal) -> None:
        super().__init__(number, changed)
        from multiprocessing import get_context  # noqa: PLC0415 - only needed with workers

        arguments = (plan, sockets, self._child_control, load_control.in_code)
        self._process = get_context("spawn").Process(target=run_worker, args=arguments, name=f"worker-{number}")

    def _start(self) -> None:
        # The child inherits this mask, so signals stay pending until it has installed its handlers.
        before = signal.pthread_sigmask(signal.SIG_BLOCK, BLOCKED_SIGNALS)
        try:
            self._process.start()
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, before)
            self._child_control.close()

    @property
    def is_alive(self) -> bool:
        """Whether the process has started and not exited."""
        return self._process.pid is not None and self._process.exitcode is None

    async def _wait(self) -> None:
        while self.is_alive:
            with anyio.move_on_after(_WORKER_POLL):
                await anyio.wait_readable(self._process.sentinel)
                await anyio.sleep(_EXIT_DELAY)

    def _order(self, order: bytes) -> None:
        if self.serving:
            super()._order(order)
        elif self.is_alive:
            self._process.terminate()  # it has no calls yet, and may take long to read its control socket

    def kill(self) -> None:
        """Kill the process. Does not wait."""
        if self._process.pid is not None:
            self._process.kill()

    def release(self) -> None:
        """Close the control socket after the process has exited. Idempotent."""
        super().release()
        self._child_control.close()

    @property
    def end(self) -> str:
        """The process's exit reason, for log messages."""
        code = self._process.exitcode
        if code is not None and code < 0:
            return f"was killed by {signal.Signals(-code).name}"
        outcome = "did not start" if code is None else f"exited with status {code}"
        return f"{outcome} ({self.reason})" if self.reason else outcome

    def __str__(self) -> str:
        return f"worker {self.number} (process {self._process.pid})"


class WorkerThread(Worker):
    """A worker in a thread of this process. Like a process, it owns duplicates of the listening sockets.

    A thread cannot be killed, so one that does not exit is abandoned: it is a daemon, and the process can exit without
    it. Its listening sockets are added to ``stranded``. If its event loop runs again, all its tasks are cancelled.
    """

    def __init__(
        self, number: int, plan: WorkerPlan, sockets: ProcessSockets, changed: Signal, stranded: list[socket.socket]
    ) -> None:
        super().__init__(number, changed)
        self._shared, self._stranded = sockets, stranded
        self._sockets = ProcessSockets([], [])
        self._abandoned = False
        # Whether a thread inherits context variables depends on the build of Python. A process inherits none.
        arguments = (run_worker_thread, plan, self._sockets, self._child_control)
        self._thread = Thread(target=Context().run, args=arguments, name=f"orbit_net-server-{number}", daemon=True)

    def _start(self) -> None:
        close_in_child(self._child_control)
        for copies, originals in ((self._sockets.own, self._shared.own), (self._sockets.others, self._shared.others)):
            for raw in originals:
                copies.append(raw.dup())
                close_in_child(copies[-1])
        self._thread.start()

    @property
    def is_alive(self) -> bool:
        """Whether the thread has started, and has neither exited nor been abandoned."""
        return self._thread.is_alive() and not self._abandoned

    async def _wait(self) -> None:
        while self.is_alive:
            # The thread closes its control socket just before it exits.
            await (self._changed.wait() if self._read() else anyio.sleep(_EXIT_DELAY))

    def kill(self) -> None:
        """Abandon the thread. Does not wait."""
        if self.is_alive:
            _log.warning("%s did not stop and is abandoned: its factory, a handler or its cleanup is blocked", self)
            self._abandoned = True
            self._stranded += [*self._sockets.own, *self._sockets.others]
            self._changed.set()

    def release(self) -> None:
        """Close the control socket, and the thread's sockets if it never started. Idempotent."""
        super().release()
        if self._thread.ident is None:
            for raw in (self._child_control, *self._sockets.own, *self._sockets.others):
                raw.close()

    @property
    def end(self) -> str:
        """The thread's exit reason, for log messages."""
        outcome = "did not start" if self._thread.ident is None else "exited"
        return f"{outcome} ({self.reason})" if self.reason else outcome

    def __str__(self) -> str:
        return f"worker {self.number} (thread {self._thread.native_id})"
