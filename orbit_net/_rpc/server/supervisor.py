"""Several processes that serve at one address: started, replaced when they die, renewed, and ended in good order."""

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
from orbit_net._rpc.server.worker_program import CLOSE, DRAIN, FAILED, HELD, SERVING, WorkerPlan, run_worker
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
"""Seconds between two looks at whether a process is there: one that has children of its own may end without a sign."""
_PAUSE: Final = 0.01
"""Seconds between the sign that a process ends and its end, about."""


class WorkerProcess:
    """One process, from its start to its end; ``begun`` tells whether it has come to serve.

    ``news`` is set when it has, and when it has ended. It is a new interpreter (``spawn``): to fork one that runs an
    event loop would leave half of that in the child.
    """

    def __init__(self, number: int, plan: WorkerPlan, sockets: ProcessSockets, news: Signal) -> None:
        self.number = number
        self.begun = False
        self.reason = ""
        """What it has said of its failure."""
        self._news = news
        self._line, self._theirs = socket.socketpair()
        self._line.setblocking(False)
        close_in_child(self._line)  # or the worker would not notice that the supervisor has ended
        from multiprocessing import get_context  # noqa: PLC0415 - few programs have workers

        arguments = (plan, sockets, self._theirs)
        self._process = get_context("spawn").Process(target=run_worker, args=arguments, name=f"worker-{number}")

    async def run(self) -> None:
        """Start the process, and return when it has ended. Cancellation leaves it running."""
        try:
            self._start()
        except OSError as error:  # the system has no room for it
            self.reason = str(error)
            return
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._hear)
            await self._wait()
            tasks.cancel_scope.cancel()
        self._read()  # its last words came before its end

    def _start(self) -> None:
        # A signal that comes before the child can do something about it waits until then. The mask is inherited.
        before = signal.pthread_sigmask(signal.SIG_BLOCK, HELD)
        try:
            self._process.start()
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, before)
            self._theirs.close()

    @property
    def is_there(self) -> bool:
        """Whether the process was started, and has not ended."""
        return self._process.pid is not None and self._process.exitcode is None

    async def _wait(self) -> None:
        while self.is_there:
            with anyio.move_on_after(_WORKER_POLL):
                await anyio.wait_readable(self._process.sentinel)
                await anyio.sleep(_PAUSE)

    async def _hear(self) -> None:
        with suppress(anyio.ClosedResourceError):
            while self._read():
                await anyio.wait_readable(self._line)

    def _read(self) -> bool:
        """Take what the process has said; whether it may say more."""
        try:
            said = self._line.recv(4_096)
        except BlockingIOError:
            return True
        except OSError:
            return False
        if said.startswith(SERVING):
            self.begun = True
            self._news.set()
        if FAILED in said:
            self.reason = said.partition(FAILED)[2].decode(errors="replace")
        return bool(said)

    def drain(self) -> None:
        """Have it finish its calls and end. Does not wait."""
        self._order(DRAIN)

    def close(self) -> None:
        """Have it end at once, and tell its clients. Does not wait."""
        self._order(CLOSE)

    def _order(self, order: bytes) -> None:
        if self.begun:
            with suppress(OSError):  # it has ended
                self._line.send(order)
        elif self.is_there:
            self._process.terminate()  # it has no calls yet, and may not come to listen for a long time

    def kill(self) -> None:
        """End it as it stands. Does not wait."""
        if self._process.pid is not None:
            self._process.kill()

    def release(self) -> None:
        """Hear nothing more of it: it has ended. May be called more than once."""
        if self._line.fileno() != -1:
            anyio.notify_closing(self._line)
            self._line.close()
        self._theirs.close()

    @property
    def end(self) -> str:
        """How it has ended, for people."""
        code = self._process.exitcode
        if code is not None and code < 0:
            return f"was ended by {signal.Signals(-code).name}"
        return (
            f"{'did not start' if code is None else f'ended with {code}'}{f' ({self.reason})' if self.reason else ''}"
        )

    def __str__(self) -> str:
        return f"worker {self.number} (process {self._process.pid})"

    def __repr__(self) -> str:
        return f"<WorkerProcess {self}, {'serving' if self.begun else 'beginning'}>"


_SETTLED: Final = 10.0
"""Seconds after which the end of a process says nothing about its begin."""
_PAUSES: Final = (0.0, 0.5, 1.0, 2.0, 4.0)
"""Seconds before each further start. One that was killed is replaced at once; one that cannot begin, a resource is
missing for say, is given time."""


class Restarts:
    """Counts how often in a row a process has ended soon after its begin."""

    __slots__ = ("failures",)

    def __init__(self) -> None:
        self.failures = 0

    def next(self, lived: float) -> float | None:
        """Return the seconds to wait after a process that has served for ``lived`` seconds; None to give up."""
        self.failures = 1 if lived >= _SETTLED else self.failures + 1
        return _PAUSES[self.failures - 1] if self.failures <= len(_PAUSES) else None

    def __repr__(self) -> str:
        return f"<Restarts after {self.failures} failures>"


_LAST: Final = 5.0
"""Seconds that a process has to end after its calls have: then it is killed."""

_LOOK: Final = 0.02
"""Seconds between two looks at whether the last processes have ended."""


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
    """Serve on ``address`` with several processes, as many as there are processors without ``workers``.

    ``factory()`` is called in each of them and gives the server, or an async context manager around it. It must be
    something that a new interpreter can import: a function of a module, and the program's own start has to stand under
    ``if __name__ == "__main__":``. Each process runs the same event loop as this, with ``backend_options`` for
    :func:`anyio.run`.

    A process that ends is replaced; if one ends again and again as soon as it has begun, all are ended, and this raises
    :class:`ConfigurationError` with the reason. SIGTERM and SIGINT drain all, within ``grace`` seconds, and a second
    one ends them at once; then this returns. SIGHUP renews them, one after the other: each goes on serving until its
    successor does, and then finishes its calls. If the successor does not come to serve, everything stays as it was.

    With ``await task_group.start(serve_workers, ...)`` the start returns the targets, when all serve. Needs the main
    thread of the program, and Linux or macOS. Cancellation ends the processes at once.

    Example::

        def make_server() -> Server:
            return Server([Greeter()])

        if __name__ == "__main__":
            anyio.run(serve_workers, make_server, "0.0.0.0:50051")
    """
    if sys.platform == "win32":
        raise ConfigurationError("serve_workers is for Linux and macOS: start several servers, each at its own port")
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
        text = f"factory is {factory!r}; it must be a function of a module, which other processes can import"
        raise ConfigurationError(text) from error


def _processors() -> int:
    return len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1


class _Place:
    """One of the workers that there are to be, whichever process it is now."""

    __slots__ = ("number", "restarts", "sockets", "worker")

    def __init__(self, number: int, sockets: ProcessSockets) -> None:
        self.number = number
        self.sockets = sockets
        self.restarts = Restarts()
        self.worker: WorkerProcess | None = None


class _Supervisor:
    """One task decides: it waits for ``_news``, and looks at what there is."""

    def __init__(self, plan: WorkerPlan, shared: SharedAddress) -> None:
        self._plan = plan
        self._shared = shared
        self._places = [_Place(number, sockets) for number, sockets in enumerate(shared.processes)]
        self._living: dict[WorkerProcess, None] = {}  # a set that keeps the order
        self._news = Signal()
        self._renewal_asked = False
        self._leaving = False
        self._hurry = False
        self._tasks = TaskOwner("a supervisor")

    async def run(self, started: Callable[[], None]) -> None:
        """Keep all places filled until a signal says that it is enough; ``started()`` is called when all serve."""
        with SignalWatch((signal.SIGTERM, signal.SIGINT, signal.SIGHUP)) as watch:
            async with self._tasks:
                self._tasks.start_soon(self._hear, watch)
                try:
                    for place in self._places:
                        place.worker = self._launch(place)
                    await self._until(lambda: all(place.worker and place.worker.begun for place in self._places))
                    started()
                    while not self._leaving:
                        await self._until(lambda: self._renewal_asked)
                        await self._renew()
                    await self._drain()
                finally:
                    await self._stop()

    async def _hear(self, watch: SignalWatch) -> None:
        while True:
            number = await watch.wait()
            if number is signal.SIGHUP:
                self._renewal_asked = True
            elif self._leaving:
                self._hurry = True
            else:
                _log.info("%s: the workers drain for at most %g s", number.name, self._plan.grace)
                self._leaving = True
            self._news.set()

    async def _until(self, condition: Callable[[], object]) -> None:
        """Wait for something, or for the end."""
        while not (condition() or self._leaving):
            await self._news.wait()

    # --- the places --------------------------------------------------------------------------------

    def _launch(self, place: _Place) -> WorkerProcess:
        worker = WorkerProcess(place.number + 1, self._plan, place.sockets, self._news)
        self._living[worker] = None
        self._tasks.start_soon(self._attend, place, worker)
        return worker

    async def _attend(self, place: _Place, worker: WorkerProcess) -> None:
        """Run a process, and put another one in its place if it ends without being told to."""
        began = anyio.current_time()
        await worker.run()
        worker.release()
        del self._living[worker]
        self._news.set()
        if self._leaving or place.worker is not worker:
            return
        pause = place.restarts.next(anyio.current_time() - began if worker.begun else 0.0)
        if pause is None:
            text = f"{worker} {worker.end}, soon after its begin, as {place.restarts.failures - 1} before it"
            raise ConfigurationError(f"{text}; what they wrote to stderr may say more")
        _log.warning("%s %s; another one begins in %g s", worker, worker.end, pause)
        await anyio.sleep(pause)
        if place.worker is worker and not self._leaving:
            place.worker = self._launch(place)

    async def _renew(self) -> None:
        """Replace one process after the other, as long as that goes well."""
        self._renewal_asked = False
        for place in self._places:
            if self._leaving or not await self._replace(place):
                return

    async def _replace(self, place: _Place) -> bool:
        """Have another process take a place, as soon as it serves; whether it came to that."""
        successor, predecessor = self._launch(place), place.worker
        assert predecessor is not None
        await self._until(lambda: successor.begun or successor not in self._living)
        if self._leaving:
            return False
        if not successor.begun:
            _log.error("%s %s; the workers stay as they are", successor, successor.end)
            return False
        predecessor, place.worker = place.worker or predecessor, successor
        _log.info("%s takes the place of %s", successor, predecessor)
        predecessor.drain()
        await self._until(lambda: predecessor not in self._living)
        return True

    # --- the end -----------------------------------------------------------------------------------

    async def _drain(self) -> None:
        # First here: whoever comes when a worker has closed its sockets is to be refused, and not to wait for ever.
        await self._shared.aclose()
        for worker in self._living:
            worker.drain()
        with anyio.move_on_after(self._plan.grace + _LAST):
            while self._living and not self._hurry:
                await self._news.wait()

    async def _stop(self) -> None:
        """End what is left: at once, and by force if it does not listen."""
        self._leaving = True
        left = list(self._living)
        with anyio.CancelScope(shield=True):
            for worker in left:
                worker.close()
            with anyio.move_on_after(_LAST):
                await _end_of(left)
            for worker in left:
                worker.kill()
            await _end_of(left)
            for worker in left:
                worker.release()


async def _end_of(workers: list[WorkerProcess]) -> None:
    while any(worker.is_there for worker in workers):  # noqa: ASYNC110 - who would be told may have been cancelled
        await anyio.sleep(_LOOK)
