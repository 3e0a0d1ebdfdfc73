"""The benchmark of actor classes on three ``EmbeddedNode``s, through each interface. This process is their client."""

from __future__ import annotations

import os
import sys
import tempfile
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from time import process_time

import anyio

from benchmarks.workloads import Figures, Workloads, repeat, repeat_in_threads
from orbit_net import actors, sync

from . import orders, wallets
from .group_rows import ROWS, Row
from .nodes import addresses, ask, cpu, find_leader, new_hosts, started


def _own_cpu() -> float:
    """Return the CPU microseconds of this process and of the commands that it has run."""
    times = os.times()
    return (process_time() + times.children_user + times.children_system) * 1e6


@asynccontextmanager
async def connect(kind: str) -> AsyncGenerator[Workloads, None]:
    async def command(arguments: str, _: int) -> None:
        words = [word.format(target=targets[0], file=file) for word in arguments.split()]
        await anyio.run_process([sys.executable, "-m", "orbit_net.cli", *words, "--plaintext"])

    async def measure(work: str, row: Row, seconds: float) -> Figures:
        leader = await find_leader(nodes)
        if "{file}" in row.call:
            orders.write_file(file)
        before = cpu(*nodes) + _own_cpu()
        match row.interface:
            case "node":
                figures = ask(leader, work, seconds)
            case "client":
                figures = await repeat(calls[row.call], row.callers, seconds)
            case "blocking":
                figures = repeat_in_threads(blocking_calls[row.call], row.callers, seconds)
            case "command":
                figures = await repeat(partial(command, row.call), row.callers, seconds)
        return {"rate": figures["rate"], "total_us": (cpu(*nodes) + _own_cpu() - before) / figures["calls"]}

    hosts = new_hosts()
    targets = list(addresses(hosts).values())
    with started(kind, hosts) as nodes, tempfile.TemporaryDirectory() as folder:
        file = Path(folder) / "orders.jsonl"
        await find_leader(nodes)
        blocking_client = await anyio.to_thread.run_sync(sync.connect, targets)
        async with actors.connect(targets) as client:
            await wallets.fill(client)
            calls = wallets.calls_through(client) | orders.calls_through(client)
            blocking_calls = wallets.blocking_calls_through(blocking_client)
            blocking_calls |= orders.blocking_calls_through(blocking_client)
            await calls["load"](0)
            yield {work: partial(measure, work, row) for work, row in ROWS.items()}
        await anyio.to_thread.run_sync(blocking_client.close)
