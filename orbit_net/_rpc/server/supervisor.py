"""The supervisor of worker processes or threads on one address: start, restart, rolling restart and shutdown.

The events, and their effects:

- A worker exits: it is replaced; a crash loses its connections.
- Workers keep failing at startup: ``serve_workers`` raises ``ConfigurationError``.
- SIGTERM, SIGINT: all workers drain within ``grace``.
- A second SIGTERM or SIGINT: the workers stop immediately; a worker that is blocked is killed after 5 s.
- SIGHUP: the workers are replaced one by one with new workers, which load the current code.
- Several SIGHUPs during a restart: one more restart follows.
- After SIGHUP, a new worker fails to start: the restart stops, and the old workers that were not replaced yet keep
  serving.
- After SIGHUP, a new worker is still starting after 30 s: a warning is logged; another SIGHUP kills that worker and
  tries again.
- The supervisor is killed: the workers drain and exit.
"""

from __future__ import annotations

import logging
import os
import pickle
import signal
import socket
import sys
from contextlib import suppress
from inspect import isasyncgenfunction, iscoroutinefunction
from math import ceil
from typing import TYPE_CHECKING, Any, Final

import anyio
from anyio import TASK_STATUS_IGNORED

from orbit_net._base.aio.tasks import Signal, TaskOwner
from orbit_net._base.cpu_quota import cpu_quota
from orbit_net._base.validation import duration, instance, whole
from orbit_net._rpc.server.signals import SignalWatch, check_thread
from orbit_net._rpc.server.worker import WorkerProcess, WorkerThread
from orbit_net._rpc.server.worker_program import WorkerPlan
from orbit_net._rpc.transport.sockets.address import parse_address
from orbit_net._rpc.transport.sockets.shared_address import ProcessSockets, SharedAddress
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from datetime import timedelta

    from anyio.abc import TaskStatus

    from orbit_net._rpc.server.worker import Worker
    from orbit_net._rpc.server.worker_program import ServerFactory

_log: Final = logging.getLogger("orbit_net.server")


_EXIT_TIMEOUT: Final = 5.0
"""Seconds that a worker gets to exit before it is killed."""
_EXIT_POLL: Final = 0.02
"""Seconds between checks whether the last workers have exited."""
_STABLE_UPTIME: Final = 10.0
"""Seconds of uptime after which an exit no longer counts as a failure to start."""
_SLOW_START: Final = 30.0
"""Seconds after which a replacement that does not serve yet is reported, and a further SIGHUP gives up on it."""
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


async def serve_workers(
    factory: ServerFactory,
    address: str,
    *,
    workers: int | None = None,
    threads: bool = False,
    grace: float | timedelta = 30.0,
    backlog: int = 1_024,
    backend_options: Mapping[str, Any] | None = None,
    task_status: TaskStatus[list[str]] = TASK_STATUS_IGNORED,
) -> None:
    """Serve on ``address`` with several worker processes or threads. Needs the main thread, and Linux or macOS.

    A worker that exits is restarted. SIGTERM or SIGINT drains all workers, a second signal stops them immediately, and
    then this returns. SIGHUP starts a rolling restart: each worker serves until its replacement does, and then drains.
    If a replacement fails to start, the remaining workers are kept. Cancellation stops all workers immediately.

    With ``threads``, each worker is an event loop in a thread of this process. Handlers then run in parallel and share
    the process's memory, so guard shared state with a ``threading.Lock``, and create channels and other objects that
    belong to an event loop in the factory. Only free-threaded Python runs them on several cores; with a GIL, a warning
    is logged. A thread that is still blocked 10 seconds after ``grace`` is abandoned.

    Args:
        factory: Called in each worker; returns the server, or an async context manager that yields it. For
            processes it must be a module-level function, and the program must start under
            ``if __name__ == "__main__":``. Threads start one after another, each with empty context variables.
        address: Where to listen.
        workers: The number of processes or threads. The default is one per available CPU, but at most the CPU quota
            of the process's cgroup, rounded up.
        threads: Run the workers as threads instead of processes.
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
    instance("threads", threads, bool)
    _check_factory(factory, is_pickled=not threads)
    backend = anyio.get_cancelled_exc_class().__module__.partition(".")[0]
    count = _default_workers() if workers is None else workers
    loop = {"backend": backend, "backend_options": dict(backend_options or {})}
    plan = WorkerPlan(factory, address, seconds, loop, count)
    shared = await SharedAddress.open(parse_address(address), processes=count, backlog=backlog)
    try:
        await _Supervisor(plan, shared, threads=threads).run(lambda: task_status.started(shared.targets))
    finally:
        with anyio.CancelScope(shield=True):
            await shared.aclose()


def _check_factory(factory: object, *, is_pickled: bool) -> None:
    if not callable(factory) or iscoroutinefunction(factory) or isasyncgenfunction(factory):
        text = "a plain function that returns a new Server, or one decorated with @asynccontextmanager that yields it"
        raise ConfigurationError(f"factory is {factory!r}; it must be {text}")
    try:
        if is_pickled:
            pickle.dumps(factory)
    except Exception as error:
        text = f"factory is {factory!r}; it must be a module-level function, which other processes can import"
        raise ConfigurationError(text) from error
    if is_pickled and getattr(factory, "__module__", None) == "__main__" and _is_main_of_package():
        raise ConfigurationError(
            f"factory is {factory!r}; move it to another module, because worker processes do not import __main__.py"
        )


def _is_main_of_package() -> bool:
    """Return whether the program is the ``__main__.py`` of a package or zipapp, which multiprocessing does not run."""
    if getattr(sys, "frozen", False):  # its workers run the whole executable again
        return False
    spec = getattr(sys.modules["__main__"], "__spec__", None)
    return spec is not None and spec.name.rpartition(".")[2] == "__main__"


def _default_workers() -> int:
    """Return the number of workers that can run at once, and log its reason."""
    count = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    reason = "one per available CPU"
    quota = cpu_quota()
    if quota is not None and ceil(quota) < count:
        reason = f"the cgroup's CPU quota is {quota:g} of {count} CPUs"
        count = ceil(quota)
    _log.info("the number of workers is %d: %s; pass workers= to change it", count, reason)
    return count


def _has_gil() -> bool:
    """Return whether the GIL is on. Free-threaded Python turns it on for an extension module that needs it."""
    return bool(getattr(sys, "_is_gil_enabled", lambda: True)())


class _Slot:
    """The slot of one worker, which successive processes or threads fill."""

    __slots__ = ("number", "restarts", "sockets", "worker")

    def __init__(self, number: int, sockets: ProcessSockets) -> None:
        self.number = number
        self.sockets = sockets
        self.restarts = Restarts()
        self.worker: Worker | None = None

    def is_serving(self) -> bool:
        return self.worker is not None and self.worker.serving


class _Supervisor:
    """Manages the workers. One task makes all decisions, each time ``_changed`` is set."""

    def __init__(self, plan: WorkerPlan, shared: SharedAddress, *, threads: bool) -> None:
        self._plan = plan
        self._threads = threads
        self._stranded: list[socket.socket] = []
        self._shared = shared
        self._slots = [_Slot(number, sockets) for number, sockets in enumerate(shared.processes)]
        self._workers: dict[Worker, None] = {}  # an ordered set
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
                    await self._start()
                    started()
                    while not self._stopping:
                        await self._wait_for(lambda: self._restart_requested)
                        await self._rolling_restart()
                    await self._drain()
                finally:
                    await self._stop()
        watch.expect_exit()

    async def _receive(self, watch: SignalWatch) -> None:
        while True:
            number = await watch.wait()
            if number is signal.SIGHUP:
                self._restart_requested = True
            elif self._stopping:
                _log.info("received %s: stopping the workers immediately", number.name)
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

    async def _start(self) -> None:
        for slot in self._slots:
            slot.worker = self._launch(slot)
            if self._threads:  # one by one, so that factories do not race to set up what they share
                await self._wait_for(slot.is_serving)
            if self._stopping:
                return
        await self._wait_for(lambda: all(slot.is_serving() for slot in self._slots))
        # Only now, because a factory's imports may turn the GIL on.
        if self._threads and len(self._slots) > 1 and _has_gil():
            _log.warning(
                "the GIL is enabled, so %d server threads will not scale beyond one core: use worker processes, or "
                "free-threaded Python without extension modules that enable the GIL",
                len(self._slots),
            )

    def _launch(self, slot: _Slot) -> Worker:
        arguments = (slot.number + 1, self._plan, slot.sockets, self._changed)
        worker = WorkerThread(*arguments, self._stranded) if self._threads else WorkerProcess(*arguments)
        self._workers[worker] = None
        self._tasks.start_soon(self._supervise, slot, worker)
        return worker

    async def _supervise(self, slot: _Slot, worker: Worker) -> None:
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
            kind, output = ("threads", "the log") if self._threads else ("processes", "their stderr output")
            raise ConfigurationError(f"server {kind} keep failing: {text}; see {output}")
        kind = "thread" if self._threads else "process"
        _log.warning("lost a server %s: %s %s; restarting it in %g s", kind, worker, worker.end, pause)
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
        await self._wait_started(successor)
        if self._stopping:
            return False
        if not successor.serving or successor not in self._workers:
            _log.error("rolling restart aborted: %s %s; keeping the current workers", successor, successor.end)
            return False
        predecessor, slot.worker = slot.worker or predecessor, successor
        _log.info("rolling restart: %s replaces %s", successor, predecessor)
        predecessor.drain()
        with anyio.move_on_after(self._plan.grace + 2 * _EXIT_TIMEOUT) as waiting:  # as long as in a shutdown
            await self._wait_for(lambda: predecessor not in self._workers)
        if waiting.cancelled_caught:
            predecessor.kill()
        return True

    async def _wait_started(self, successor: Worker) -> None:
        """Wait until a replacement serves or has ended."""

        def is_settled() -> bool:
            return successor.serving or successor not in self._workers

        with anyio.move_on_after(_SLOW_START) as waiting:
            await self._wait_for(is_settled)
        if not waiting.cancelled_caught:
            return
        _log.warning("rolling restart: %s is still starting after %g s; SIGHUP tries again", successor, _SLOW_START)
        earlier, self._restart_requested = self._restart_requested, False
        await self._wait_for(lambda: is_settled() or self._restart_requested)
        if not (is_settled() or self._stopping):
            successor.close()
            successor.kill()
            await self._wait_for(lambda: successor not in self._workers)
        self._restart_requested |= earlier

    # --- shutdown ---

    async def _drain(self) -> None:
        # Close our copies of the sockets first, or new clients would hang in the accept queue instead of being refused.
        await self._shared.aclose()
        for worker in self._workers:
            worker.drain()
        with anyio.move_on_after(self._plan.grace + _EXIT_TIMEOUT):
            # A thread that is still in its factory has no calls and gets no signal, so it needs no grace period.
            while any(one.serving or isinstance(one, WorkerProcess) for one in self._workers) and not self._forced:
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
        # Only its thread may close a socket. On Linux this frees the port all the same.
        for raw in self._stranded:
            with suppress(OSError):
                raw.shutdown(socket.SHUT_RDWR)


async def _wait_exited(workers: list[Worker]) -> None:
    while any(worker.is_alive for worker in workers):  # noqa: ASYNC110 - the tasks that would set an event may have been cancelled
        await anyio.sleep(_EXIT_POLL)
