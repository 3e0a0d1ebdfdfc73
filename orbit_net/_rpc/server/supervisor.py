"""The supervisor of worker processes that share one address: start, restart, rolling restart and shutdown."""

from __future__ import annotations

import logging
import os
import pickle
import signal
import socket
import sys
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

import anyio
from anyio import TASK_STATUS_IGNORED

from orbit_net._base.aio.tasks import Signal, TaskOwner
from orbit_net._base.fork import close_in_child
from orbit_net._base.validation import duration, whole
from orbit_net._rpc.server.signals import SignalWatch, check_thread
from orbit_net._rpc.server.worker_program import BLOCKED_SIGNALS, CLOSE, DRAIN, FAILED, SERVING, WorkerPlan, run_worker
from orbit_net._rpc.transport.address import parse_address
from orbit_net._rpc.transport.shared_address import ProcessSockets, SharedAddress
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from datetime import timedelta

    from anyio.abc import TaskStatus

    from orbit_net._rpc.server.worker_program import ServerFactory

_log: Final = logging.getLogger("orbit_net.server")


_WORKER_POLL: Final = 1.0
"""Seconds between liveness checks. A worker's sentinel does not fire if its own children have inherited it."""
_EXIT_DELAY: Final = 0.01
"""The approximate delay in seconds between the sentinel firing and the exit code being available."""


class WorkerProcess:
    """One worker process. ``serving`` is true once it accepts connections, which also sets ``changed``.

    Workers are spawned: forking a process with a running event loop would copy half of that loop.
    """

    def __init__(self, number: int, plan: WorkerPlan, sockets: ProcessSockets, changed: Signal) -> None:
        self.number = number
        self.serving = False
        self.reason = ""
        """The error that the worker has reported, if any."""
        self._changed = changed
        self._control, self._child_control = socket.socketpair()
        self._control.setblocking(False)
        close_in_child(self._control)  # or the worker would not notice that the supervisor has ended
        from multiprocessing import get_context  # noqa: PLC0415 - only needed with workers

        arguments = (plan, sockets, self._child_control)
        self._process = get_context("spawn").Process(target=run_worker, args=arguments, name=f"worker-{number}")

    async def run(self) -> None:
        """Start the process and wait until it exits. Cancellation leaves it running."""
        try:
            self._start()
        except OSError as error:  # out of processes or memory
            self.reason = str(error)
            return
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._receive)
            await self._wait()
            tasks.cancel_scope.cancel()
        self._read()  # it may have reported an error just before it exited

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

    async def _receive(self) -> None:
        with suppress(anyio.ClosedResourceError):
            while self._read():
                await anyio.wait_readable(self._control)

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
        if self.serving:
            with suppress(OSError):  # it has exited
                self._control.send(order)
        elif self.is_alive:
            self._process.terminate()  # it has no calls yet, and may take long to read its control socket

    def kill(self) -> None:
        """Kill the process. Does not wait."""
        if self._process.pid is not None:
            self._process.kill()

    def release(self) -> None:
        """Close the control socket after the process has exited. Idempotent."""
        if self._control.fileno() != -1:
            anyio.notify_closing(self._control)
            self._control.close()
        self._child_control.close()

    @property
    def end(self) -> str:
        """How the process ended, for log messages."""
        code = self._process.exitcode
        if code is not None and code < 0:
            return f"was killed by {signal.Signals(-code).name}"
        outcome = "did not start" if code is None else f"exited with status {code}"
        return f"{outcome} ({self.reason})" if self.reason else outcome

    def __str__(self) -> str:
        return f"worker {self.number} (process {self._process.pid})"

    def __repr__(self) -> str:
        return f"<WorkerProcess {self}, {'serving' if self.serving else 'starting'}>"


_STABLE_UPTIME: Final = 10.0
"""Seconds of uptime after which an exit no longer counts as a failure to start."""
_RESTART_DELAYS: Final = (0.0, 0.5, 1.0, 2.0, 4.0)
"""Seconds before each successive restart. The first is immediate; a worker that keeps failing gets more time."""


class Restarts:
    """Restart backoff: counts consecutive exits of a worker soon after its start."""

    __slots__ = ("failures",)

    def __init__(self) -> None:
        self.failures = 0

    def next(self, lived: float) -> float | None:
        """Return the delay before restarting a worker that served for ``lived`` seconds, or None to stop trying."""
        self.failures = 1 if lived >= _STABLE_UPTIME else self.failures + 1
        return _RESTART_DELAYS[self.failures - 1] if self.failures <= len(_RESTART_DELAYS) else None

    def __repr__(self) -> str:
        return f"<Restarts after {self.failures} failures>"


_EXIT_TIMEOUT: Final = 5.0
"""Seconds that a worker gets to exit before it is killed."""

_EXIT_POLL: Final = 0.02
"""Seconds between checks whether the last workers have exited."""


async def serve_workers(
    factory: ServerFactory,
    address: str,
    *,
    workers: int | None = None,
    grace: float | timedelta = 30.0,
    backlog: int = 1_024,
    backend_options: Mapping[str, Any] | None = None,
    task_status: TaskStatus[list[str]] = TASK_STATUS_IGNORED,
) -> None:
    """Serve on ``address`` with several worker processes. Needs the main thread, and Linux or macOS.

    A worker that exits is restarted. SIGTERM or SIGINT drains all workers, a second signal stops them immediately, and
    then this returns. SIGHUP starts a rolling restart: each worker serves until its replacement does, and then drains.
    If a replacement fails to start, the remaining workers are kept. Cancellation stops all workers immediately.

    Args:
        factory: Called in each worker; returns the server, or an async context manager that yields it. It must be a
            module-level function, and the program must start under ``if __name__ == "__main__":``.
        address: Where to listen.
        workers: The number of processes. The default is one per available CPU.
        grace: Seconds that open calls get to finish in a drain.
        backlog: The length of the accept queue.
        backend_options: Passed to :func:`anyio.run` in each worker, which uses the caller's event loop library.
        task_status: Makes ``await task_group.start(serve_workers, ...)`` return the targets once all workers serve.

    Raises:
        ConfigurationError: An argument is invalid, or a worker keeps exiting right after its start.

    Example::

        def make_server() -> Server:
            return Server([Greeter()])

        if __name__ == "__main__":
            anyio.run(serve_workers, make_server, "0.0.0.0:50051")
    """
    if sys.platform == "win32":
        raise ConfigurationError("serve_workers needs Linux or macOS; start several servers on separate ports instead")
    check_thread("serve_workers")
    whole("workers", workers, 1, optional=True)
    seconds = duration("grace", grace, zero=True, endless=True)
    _check_factory(factory)
    backend = anyio.get_cancelled_exc_class().__module__.partition(".")[0]
    plan = WorkerPlan(factory, address, seconds, {"backend": backend, "backend_options": dict(backend_options or {})})
    count = _processors() if workers is None else workers
    shared = await SharedAddress.open(parse_address(address), processes=count, backlog=backlog)
    try:
        await _Supervisor(plan, shared).run(lambda: task_status.started(shared.targets))
    finally:
        with anyio.CancelScope(shield=True):
            await shared.aclose()


def _check_factory(factory: object) -> None:
    try:
        pickle.dumps(factory)
    except Exception as error:
        text = f"factory is {factory!r}; it must be a module-level function, which other processes can import"
        raise ConfigurationError(text) from error


def _processors() -> int:
    return len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1


class _Slot:
    """The slot of one worker, which successive processes fill."""

    __slots__ = ("number", "restarts", "sockets", "worker")

    def __init__(self, number: int, sockets: ProcessSockets) -> None:
        self.number = number
        self.sockets = sockets
        self.restarts = Restarts()
        self.worker: WorkerProcess | None = None


class _Supervisor:
    """Manages the workers. One task makes all decisions, each time ``_changed`` is set."""

    def __init__(self, plan: WorkerPlan, shared: SharedAddress) -> None:
        self._plan = plan
        self._shared = shared
        self._slots = [_Slot(number, sockets) for number, sockets in enumerate(shared.processes)]
        self._workers: dict[WorkerProcess, None] = {}  # an ordered set
        self._changed = Signal()
        self._restart_requested = False
        self._stopping = False
        self._forced = False
        self._tasks = TaskOwner("a supervisor")

    async def run(self, started: Callable[[], None]) -> None:
        """Keep all slots filled until a shutdown signal. ``started()`` is called once all workers serve."""
        with SignalWatch((signal.SIGTERM, signal.SIGINT, signal.SIGHUP)) as watch:
            async with self._tasks:
                self._tasks.start_soon(self._receive, watch)
                try:
                    for slot in self._slots:
                        slot.worker = self._launch(slot)
                    await self._wait_for(lambda: all(slot.worker and slot.worker.serving for slot in self._slots))
                    started()
                    while not self._stopping:
                        await self._wait_for(lambda: self._restart_requested)
                        await self._rolling_restart()
                    await self._drain()
                finally:
                    await self._stop()

    async def _receive(self, watch: SignalWatch) -> None:
        while True:
            number = await watch.wait()
            if number is signal.SIGHUP:
                self._restart_requested = True
            elif self._stopping:
                self._forced = True
            else:
                _log.info("received %s: draining the workers for up to %g s", number.name, self._plan.grace)
                self._stopping = True
            self._changed.set()

    async def _wait_for(self, condition: Callable[[], object]) -> None:
        """Wait until ``condition()`` holds or shutdown starts."""
        while not (condition() or self._stopping):
            await self._changed.wait()

    # --- starting and replacing workers ---

    def _launch(self, slot: _Slot) -> WorkerProcess:
        worker = WorkerProcess(slot.number + 1, self._plan, slot.sockets, self._changed)
        self._workers[worker] = None
        self._tasks.start_soon(self._supervise, slot, worker)
        return worker

    async def _supervise(self, slot: _Slot, worker: WorkerProcess) -> None:
        """Run a worker, and restart it if it exits unexpectedly."""
        started_at = anyio.current_time()
        await worker.run()
        worker.release()
        del self._workers[worker]
        self._changed.set()
        if self._stopping or slot.worker is not worker:
            return
        pause = slot.restarts.next(anyio.current_time() - started_at if worker.serving else 0.0)
        if pause is None:
            text = f"{worker} {worker.end} soon after starting, as did {slot.restarts.failures - 1} before it"
            raise ConfigurationError(f"server processes keep failing: {text}; see their stderr output")
        _log.warning("lost a server process: %s %s; restarting it in %g s", worker, worker.end, pause)
        await anyio.sleep(pause)
        if slot.worker is worker and not self._stopping:
            slot.worker = self._launch(slot)

    async def _rolling_restart(self) -> None:
        """Replace the workers one by one, and stop at the first failure."""
        self._restart_requested = False
        for slot in self._slots:
            if self._stopping or not await self._replace(slot):
                return

    async def _replace(self, slot: _Slot) -> bool:
        """Start a replacement for a slot's worker, and drain the old one once it serves. Return whether it did."""
        successor, predecessor = self._launch(slot), slot.worker
        assert predecessor is not None
        await self._wait_for(lambda: successor.serving or successor not in self._workers)
        if self._stopping:
            return False
        if not successor.serving:
            _log.error("rolling restart aborted: %s %s; keeping the current workers", successor, successor.end)
            return False
        predecessor, slot.worker = slot.worker or predecessor, successor
        _log.info("rolling restart: %s replaces %s", successor, predecessor)
        predecessor.drain()
        await self._wait_for(lambda: predecessor not in self._workers)
        return True

    # --- shutdown ---

    async def _drain(self) -> None:
        # Close our copies of the sockets first, or new clients would hang in the accept queue instead of being refused.
        await self._shared.aclose()
        for worker in self._workers:
            worker.drain()
        with anyio.move_on_after(self._plan.grace + _EXIT_TIMEOUT):
            while self._workers and not self._forced:
                await self._changed.wait()

    async def _stop(self) -> None:
        """Stop the remaining workers immediately, and kill those that do not exit."""
        self._stopping = True
        left = list(self._workers)
        with anyio.CancelScope(shield=True):
            for worker in left:
                worker.close()
            with anyio.move_on_after(_EXIT_TIMEOUT):
                await _wait_exited(left)
            for worker in left:
                worker.kill()
            await _wait_exited(left)
            for worker in left:
                worker.release()


async def _wait_exited(workers: list[WorkerProcess]) -> None:
    while any(worker.is_alive for worker in workers):  # noqa: ASYNC110 - the tasks that would set an event may have been cancelled
        await anyio.sleep(_EXIT_POLL)
