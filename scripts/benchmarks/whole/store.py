"""The benchmark of a dict that Raft replicates: idle, and with writers in the leader's process."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from time import perf_counter

import anyio

from benchmarks.processes import Worker
from benchmarks.workloads import Figures, Workloads, repeat

from .nodes import ask, cpu, started

ELECTION_TIMEOUT = (2.0, 3.4)
"""Long enough that the load of other peers causes no election."""
_SETTLE = 0.3
"""Seconds in which followers finish the previous writes: a few heartbeats of either library."""
_VALUE = "x" * 100


def commands(put: Callable[[str, str], Awaitable[object]], is_leader: Callable[[], bool]) -> Workloads:
    """Return the commands of a node."""

    async def role(_: float) -> Figures:
        return {"leader": is_leader()}

    return {"many": partial(repeat, lambda writer: put(str(writer), _VALUE), 64), "role": role}


async def find_leader(nodes: list[Worker]) -> Worker:
    """Wait for a node whose command ``role`` reports that it is the leader."""
    while True:
        for node in nodes:
            if ask(node, "role")["leader"]:
                return node
        await anyio.sleep(_SETTLE)


async def _idle(nodes: list[Worker], seconds: float) -> Figures:
    await find_leader(nodes)
    await anyio.sleep(_SETTLE)
    before, began = cpu(*nodes), perf_counter()
    await anyio.sleep(seconds)
    return {"total_us": (cpu(*nodes) - before) / (perf_counter() - began)}


async def _writes(nodes: list[Worker], seconds: float) -> Figures:
    leader = await find_leader(nodes)
    before = cpu(*nodes)
    figures = ask(leader, "many", seconds)
    return {"rate": figures["rate"], "total_us": (cpu(*nodes) - before) / figures["calls"]}


@asynccontextmanager
async def connect(kind: str) -> AsyncGenerator[Workloads, None]:
    with started(kind) as nodes:
        yield {"idle": partial(_idle, nodes), "many": partial(_writes, nodes)}
