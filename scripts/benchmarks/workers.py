"""Throughput and CPU cost of one and of two server processes on one address.

:func:`measure` starts ``python -m benchmarks.workers serve NUMBER LOOP`` and ``… call TARGET LOOP``. The clients also
need CPU, so two servers cannot double the throughput on a two-core machine.
"""

from __future__ import annotations

import os
import subprocess
import sys
from functools import partial
from pathlib import Path

import anyio
from clusters.processes import cpu_seconds
from flaky.conditions import descendants

from orbit_net.client import Channel
from orbit_net.server import Server, serve_workers

from .peers.orbit import Echo, EchoStub, Raw

_SCRIPTS = Path(__file__).resolve().parents[1]
_CLIENTS = 2
_CONNECTIONS = 8
"""Of each client: the system spreads connections over the processes, not calls."""
_AT_ONCE = 16
_SECONDS = 2.0


def make_server() -> Server:
    return Server([Echo()], codec=Raw())


async def _serve(number: str) -> None:
    """Print the target and serve with worker processes until SIGTERM."""
    async with anyio.create_task_group() as tasks:
        serve = partial(serve_workers, make_server, "127.0.0.1:0", workers=int(number))
        print(*await tasks.start(serve), flush=True)


async def _call(target: str) -> None:
    """Call at the maximum rate for a fixed time, and print the number of calls."""
    done, until = 0, anyio.current_time() + _SECONDS

    async def caller(stub: EchoStub) -> None:
        nonlocal done
        while anyio.current_time() < until:
            await stub.unary(b"x" * 100)
            done += 1

    async def connection() -> None:
        async with Channel(target, codec=Raw()) as channel, anyio.create_task_group() as callers:
            for _ in range(_AT_ONCE):
                callers.start_soon(caller, EchoStub(channel))

    async with anyio.create_task_group() as connections:
        for _ in range(_CONNECTIONS):
            connections.start_soon(connection)
    print(done)


def _start(*arguments: str) -> subprocess.Popen[str]:
    paths = os.pathsep.join([str(_SCRIPTS), str(_SCRIPTS.parent)])
    command = [sys.executable, "-m", "benchmarks.workers", *arguments]
    return subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env={**os.environ, "PYTHONPATH": paths})


def _calls(target: str, loop: str) -> int:
    clients = [_start("call", target, loop) for _ in range(_CLIENTS)]
    return sum(int(client.communicate()[0]) for client in clients)


def measure(number: int, loop: str) -> tuple[float, float]:
    """Return the calls per second and the server CPU seconds per call."""
    with _start("serve", str(number), loop) as server:
        assert server.stdout is not None
        target = server.stdout.readline().strip()
        _calls(target, loop)  # the code paths are warm
        before = cpu_seconds(descendants(server.pid))
        calls = _calls(target, loop)
        cost = (cpu_seconds(descendants(server.pid)) - before) / calls
        server.terminate()
    return calls / _SECONDS, cost


if __name__ == "__main__":
    what, argument, loop = sys.argv[1:]
    anyio.run({"serve": _serve, "call": _call}[what], argument, backend=loop)
