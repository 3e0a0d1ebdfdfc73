"""The resident memory of idle connections. The address carries the server's process ID."""

from __future__ import annotations

import mmap
import os
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import anyio

from orbit_net.client import Channel
from orbit_net.server import ConnectionLimits, ServerSettings

from ..workloads import Figures, Workloads
from . import orbit

_CONNECTIONS = 400


def resident_kb(process: str) -> float:
    return int(Path(f"/proc/{process}/statm").read_text("ascii").split()[1]) * mmap.PAGESIZE / 1e3


@asynccontextmanager
async def serve() -> AsyncGenerator[str, None]:
    limits = ConnectionLimits(total=10_000, per_peer=10_000)
    async with orbit.serve(settings=ServerSettings(connections=limits)) as address:
        yield f"{address}|{os.getpid()}"


@asynccontextmanager
async def connect(address: str) -> AsyncGenerator[Workloads, None]:
    target, server = address.split("|")
    processes = {"client_kb": "self", "server_kb": server}

    async def idle(seconds: float) -> Figures:
        """Add connections. Within 15 s they free their buffers, which those of the next sample reuse."""
        before = {name: resident_kb(process) for name, process in processes.items()}
        for _ in range(_CONNECTIONS):
            channel = await Channel(target, codec=orbit.Raw()).open()
            stack.push_async_callback(channel.aclose)
            await orbit.EchoStub(channel).unary(b"x")
        await anyio.sleep(seconds)
        return {name: (resident_kb(process) - before[name]) / _CONNECTIONS for name, process in processes.items()}

    async with AsyncExitStack() as stack:
        yield {"idle": idle}
