"""A worker process as its supervisor sees it."""

from __future__ import annotations

import signal
import socket
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._base.fork import close_in_child
from orbit_net._rpc.server.worker_program import CLOSE, DRAIN, FAILED, HELD, SERVING, run_worker

if TYPE_CHECKING:
    from orbit_net._base.aio.tasks import Signal
    from orbit_net._rpc.server.worker_program import WorkerPlan
    from orbit_net._rpc.transport.shared_address import ProcessSockets


_LOOK: Final = 1.0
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
            with anyio.move_on_after(_LOOK):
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
