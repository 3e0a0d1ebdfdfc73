"""Proposals a second, their latency, and the CPU time of the three nodes for each."""

from __future__ import annotations

import os
import platform
import tempfile
import time
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path

import anyio
from benchmarks.machine import this_machine, time_of_day
from benchmarks.page import write_section

from clusters.etcd import find_etcd
from clusters.processes import WARM_UP, cpu_seconds
from clusters.raft.cluster import Cluster
from clusters.raft.etcd import Etcd

_VALUE = "x" * 100
_HEAD = (
    "| cluster | clients | proposals/s | p50 ms | p99 ms | CPU µs per entry, three nodes |\n|---|---|---|---|---|---|"
)
_TEXT = """# Raft on {python}

Three nodes and a Python client, one process each on one machine, with 100-byte values. *Durable* syncs the log
before an entry counts. Measured by `make bench-raft`, {seconds:g} s a
row; {machine}.
{date}, at an initial load average of {load:.1f}. On a busy machine, compare CPU time rather than rates.
"""

Put = Callable[[str, str], Awaitable[object]]


async def bench(seconds: float, output: Path | None) -> None:
    """Print the table."""
    python, load = platform.python_implementation(), os.getloadavg()[0]
    lines = [_TEXT.format(python=python, seconds=seconds, machine=this_machine(), date=time_of_day(), load=load), _HEAD]
    print(*lines, sep="\n", flush=True)

    def say(line: str) -> None:
        lines.append(line)
        print(line, flush=True)

    for backend in ("asyncio", "trio"):
        for durable in (False, True):
            with tempfile.TemporaryDirectory() as directory:
                path = Path(directory) if durable else None
                async with Cluster(3, path, backend) as cluster:
                    await _warm_up(cluster)
                    kind = f"orbit_net, {backend}, {'durable' if durable else 'in memory'}"
                    await _measure(kind, cluster.put, cluster.processes.pids, seconds, say)
    binary = find_etcd()
    if binary is None:
        say("| etcd: no binary here; `apt-get install etcd-server` adds it to the table | | | | | |")
    else:
        with tempfile.TemporaryDirectory() as directory:
            async with Etcd(binary, Path(directory)) as etcd:
                await _load(etcd.put, 8, WARM_UP)
                await _measure("etcd, durable", etcd.put, etcd.processes.pids, seconds, say)
    if output is not None:
        write_section(f"raft-{python.lower()}", "\n".join(lines), output)


async def _warm_up(cluster: Cluster) -> None:
    """Write until one leader has lasted for a while: an interpreter that compiles as it goes may lose some at first."""

    async def put(key: str, value: str) -> None:
        await cluster.put(key, value)  # whatever becomes of it

    before = -1
    while before != (before := await cluster.term()):
        await _load(put, 8, WARM_UP)


async def _measure(kind: str, put: Put, pids: Sequence[int], seconds: float, say: Callable[[str], None]) -> None:
    for clients in (1, 64):
        before = cpu_seconds(pids)
        started = time.perf_counter()
        latencies = sorted(await _load(put, clients, seconds))
        elapsed = time.perf_counter() - started
        count = len(latencies)
        cpu = (cpu_seconds(pids) - before) / count * 1e6
        p50, p99 = (latencies[int(count * share)] * 1e3 for share in (0.5, 0.99))
        say(f"| {kind} | {clients} | {count / elapsed:,.0f} | {p50:.1f} | {p99:.1f} | {cpu:,.0f} |")


async def _load(put: Put, clients: int, seconds: float) -> list[float]:
    """Let ``clients`` tasks write one after the other; return each latency in seconds."""
    latencies: list[float] = []
    end = time.perf_counter() + seconds

    async def client(number: int) -> None:
        while (started := time.perf_counter()) < end:
            if await put(f"key-{number}", _VALUE) is False:
                raise RuntimeError("nobody knows what became of a proposal; is the machine too busy?")
            latencies.append(time.perf_counter() - started)

    async with anyio.create_task_group() as tasks:
        for number in range(clients):
            tasks.start_soon(client, number)
    return latencies
