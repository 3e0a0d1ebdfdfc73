"""The main function of a server worker process or thread: creates a server and serves on its supervisor's sockets."""

from __future__ import annotations

import logging
import signal
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, TypeAlias

import anyio

from orbit_net._base.aio.tasks import TaskOwner
from orbit_net._base.fork import close_in_child, reset_signal_in_child
from orbit_net._base.switches import set_load_control
from orbit_net._rpc.server.memory.budget import worker_count
from orbit_net._rpc.server.signals import SignalWatch
from orbit_net._rpc.server.startup import Startup

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping
    from contextlib import AbstractAsyncContextManager
    from socket import socket

    from orbit_net._rpc.server.server import Server
    from orbit_net._rpc.transport.sockets.shared_address import ProcessSockets

_log: Final = logging.getLogger("orbit_net.server")

in_worker_thread: Final = ContextVar("orbit_net_worker_thread", default=False)
"""Whether the code runs in a worker that shares its process with the others."""

ServerFactory: TypeAlias = "Callable[[], AbstractAsyncContextManager[Server]]"
"""Returns a worker's server, or an async context manager that yields it."""

BLOCKED_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, *([signal.SIGHUP] if hasattr(signal, "SIGHUP") else []))
"""Signals that stay blocked until a worker has set its handlers."""

# Commands from the supervisor.
DRAIN: Final = b"d"
CLOSE: Final = b"c"
# Status messages from a worker.
SERVING: Final = b"+"
FAILED: Final = b"-"
"""Followed by the error text."""


@dataclass(frozen=True, slots=True)
class WorkerPlan:
    """The configuration shared by all workers. ``loop`` holds the keyword arguments of :func:`anyio.run`."""

    factory: ServerFactory
    address: str
    grace: float
    loop: Mapping[str, Any]
    workers: int = 1


def run_worker(plan: WorkerPlan, sockets: ProcessSockets, control: socket, load_control: bool | None = None) -> None:
    """Serve until ordered to stop, or until the supervisor closes its end of ``control``."""
    if load_control is not None:
        set_load_control(load_control)
    # Ctrl-C and a terminal hangup reach the whole process group. The supervisor handles them.
    for number in (signal.SIGINT, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
        reset_signal_in_child(number)
    for inherited in (control, *sockets.own, *sockets.others):
        close_in_child(inherited)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, BLOCKED_SIGNALS)
    with control:
        _run(_serve_process, plan, sockets, control)


def run_worker_thread(plan: WorkerPlan, sockets: ProcessSockets, control: socket) -> None:
    """Serve until ordered to stop, or until the supervisor closes its end of ``control``. Closes all the sockets."""
    in_worker_thread.set(True)
    with control:
        try:
            _run(_serve_thread, plan, sockets, control)
        except BaseException:  # noqa: BLE001 - like a process, the worker ends alone and is restarted
            _log.error("a server thread failed", exc_info=True)
        finally:
            for raw in (*sockets.own, *sockets.others):
                raw.close()


def _run(serve: Callable[..., Awaitable[None]], plan: WorkerPlan, sockets: ProcessSockets, control: socket) -> None:
    control.setblocking(False)
    worker_count.set(plan.workers)
    try:
        anyio.run(serve, plan, sockets, control, **plan.loop)
    except BaseException as error:
        with suppress(OSError):
            control.send(FAILED + f"{type(error).__name__}: {error}".encode(errors="replace")[:2_000])
        raise


async def _serve_process(plan: WorkerPlan, sockets: ProcessSockets, control: socket) -> None:
    async def main() -> None:
        async with plan.factory() as server, TaskOwner("a worker") as tasks:
            with startup.stoppable():
                stop = anyio.Event()
                await tasks.start(_watch_signal, stop)
                startup.finish()
                tasks.start_soon(_watch_supervisor, control, stop, server)
                await _serve(server, plan, sockets, control, stop)

    startup = Startup()
    await startup.run(main)


async def _serve_thread(plan: WorkerPlan, sockets: ProcessSockets, control: socket) -> None:
    """Serve like a process. Where the supervisor would end a process with a signal, the thread cancels itself."""
    server: Server | None = None
    stop = anyio.Event()

    async def watch_supervisor() -> None:
        await anyio.wait_readable(control)
        if server is not None:
            await _watch_supervisor(control, stop, server)
        scope.cancel()

    async with TaskOwner("a worker") as tasks:
        with anyio.CancelScope() as scope:
            tasks.start_soon(watch_supervisor)
            async with plan.factory() as server:
                await _serve(server, plan, sockets, control, stop)


async def _serve(server: Server, plan: WorkerPlan, sockets: ProcessSockets, control: socket, stop: anyio.Event) -> None:
    await server.listen(plan.address, sockets=sockets.own)
    await server.stand_in(sockets.others)
    control.send(SERVING)
    async with TaskOwner("a worker") as tasks:
        tasks.start_soon(_drain, stop, server, plan.grace)
        await server.wait_closed()


async def _watch_signal(stop: anyio.Event, *, task_status: anyio.abc.TaskStatus[None]) -> None:
    with SignalWatch([signal.SIGTERM], supervised=True) as watch:
        task_status.started()
        # A second SIGTERM does not force an exit: a signal to the process group also reaches the supervisor.
        while True:
            await watch.wait()
            stop.set()


async def _watch_supervisor(control: socket, stop: anyio.Event, server: Server) -> None:
    while True:
        await anyio.wait_readable(control)
        try:
            orders = control.recv(16)
        except ConnectionResetError:  # the supervisor left a status message unread
            orders = b""
        stop.set()
        if CLOSE in orders:
            server.close()
        if not orders:  # the supervisor has exited
            return


async def _drain(stop: anyio.Event, server: Server, grace: float) -> None:
    await stop.wait()
    await server.drain(grace)
