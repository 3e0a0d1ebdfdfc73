"""What a worker process does: it makes a server, and serves by sockets that its supervisor has."""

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
"""Makes the server of a process, or the block that it lives in."""

HELD: Final = (signal.SIGINT, signal.SIGTERM, *([signal.SIGHUP] if hasattr(signal, "SIGHUP") else []))
"""What a process is not to hear before it knows what to do about it."""

# What a supervisor says.
DRAIN: Final = b"d"
CLOSE: Final = b"c"
# What a worker says.
SERVING: Final = b"+"
FAILED: Final = b"-"
"""The reason follows."""


@dataclass(frozen=True, slots=True)
class WorkerPlan:
    """What all workers have in common; ``loop`` are the arguments of :func:`anyio.run`."""

    factory: ServerFactory
    address: str
    grace: float
    loop: Mapping[str, Any]


def run_worker(plan: WorkerPlan, sockets: ProcessSockets, line: socket) -> None:
    """Serve until told to end, or until the supervisor at the other end of ``line`` has gone."""
    # Ctrl-C and a terminal that is closed are told to all processes of a program; the supervisor sees to them.
    for number in (signal.SIGINT, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
        reset_signal_in_child(number)
    for inherited in (line, *sockets.own, *sockets.others):
        close_in_child(inherited)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, HELD)
    with line:
        try:
            anyio.run(_serve, plan, sockets, line, **plan.loop)
        except BaseException as error:
            with suppress(OSError):
                line.send(FAILED + f"{type(error).__name__}: {error}".encode(errors="replace")[:2_000])
            raise


async def _serve(plan: WorkerPlan, sockets: ProcessSockets, line: socket) -> None:
    line.setblocking(False)
    async with plan.factory() as server, TaskOwner("a worker") as tasks:
        told = anyio.Event()
        await tasks.start(_hear_signal, told)
        await server.listen(plan.address, sockets=sockets.own)
        await server.stand_in(sockets.others)
        line.send(SERVING)
        tasks.start_soon(_hear_supervisor, line, told, server)
        tasks.start_soon(_drain, told, server, plan.grace)
        await server.wait_closed()


async def _hear_signal(told: anyio.Event, *, task_status: anyio.abc.TaskStatus[None]) -> None:
    with SignalWatch([signal.SIGTERM]) as watch:
        task_status.started()
        # More than one means no more: whoever ends a group of processes tells the supervisor as well.
        while True:
            await watch.wait()
            told.set()


async def _hear_supervisor(line: socket, told: anyio.Event, server: Server) -> None:
    while True:
        await anyio.wait_readable(line)
        orders = line.recv(16)
        told.set()
        if CLOSE in orders:
            server.close()
        if not orders:  # it has ended, and nobody would replace this process
            return


async def _drain(told: anyio.Event, server: Server, grace: float) -> None:
    await told.wait()
    await server.drain(grace)
