"""The main function of a server worker process: creates a server and serves on its supervisor's sockets."""

from __future__ import annotations

import signal
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, TypeAlias

import anyio

from orbit_net._base.aio.tasks import TaskOwner
from orbit_net._base.fork import close_in_child, reset_signal_in_child
from orbit_net._rpc.server.signals import SignalWatch

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from contextlib import AbstractAsyncContextManager
    from socket import socket

    from orbit_net._rpc.server.server import Server
    from orbit_net._rpc.transport.shared_address import ProcessSockets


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


def run_worker(plan: WorkerPlan, sockets: ProcessSockets, control: socket) -> None:
    """Serve until ordered to stop, or until the supervisor closes its end of ``control``."""
    # Ctrl-C and a terminal hangup reach the whole process group. The supervisor handles them.
    for number in (signal.SIGINT, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
        reset_signal_in_child(number)
    for inherited in (control, *sockets.own, *sockets.others):
        close_in_child(inherited)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, BLOCKED_SIGNALS)
    with control:
        try:
            anyio.run(_serve, plan, sockets, control, **plan.loop)
        except BaseException as error:
            with suppress(OSError):
                control.send(FAILED + f"{type(error).__name__}: {error}".encode(errors="replace")[:2_000])
            raise


async def _serve(plan: WorkerPlan, sockets: ProcessSockets, control: socket) -> None:
    control.setblocking(False)
    async with plan.factory() as server, TaskOwner("a worker") as tasks:
        stop = anyio.Event()
        await tasks.start(_watch_signal, stop)
        await server.listen(plan.address, sockets=sockets.own)
        await server.stand_in(sockets.others)
        control.send(SERVING)
        tasks.start_soon(_watch_supervisor, control, stop, server)
        tasks.start_soon(_drain, stop, server, plan.grace)
        await server.wait_closed()


async def _watch_signal(stop: anyio.Event, *, task_status: anyio.abc.TaskStatus[None]) -> None:
    with SignalWatch([signal.SIGTERM]) as watch:
        task_status.started()
        # A second SIGTERM does not force an exit: a signal to the process group also reaches the supervisor.
        while True:
            await watch.wait()
            stop.set()


async def _watch_supervisor(control: socket, stop: anyio.Event, server: Server) -> None:
    while True:
        await anyio.wait_readable(control)
        orders = control.recv(16)
        stop.set()
        if CLOSE in orders:
            server.close()
        if not orders:  # the supervisor has exited
            return


async def _drain(stop: anyio.Event, server: Server, grace: float) -> None:
    await stop.wait()
    await server.drain(grace)
