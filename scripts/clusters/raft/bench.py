"""Raft benchmark: throughput, latency and CPU time per proposal on three nodes."""

from __future__ import annotations

import os
import platform
import tempfile
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from statistics import median

import anyio
from benchmarks.machine import this_machine, time_of_day
from benchmarks.page import write_section

from clusters.etcd import find_etcd
from clusters.processes import WARM_UP, cpu_seconds
from clusters.raft.cluster import Cluster
from clusters.raft.etcd import Etcd

_VALUE = "x" * 100
_ROUNDS = 3
_ETCD = "etcd, durable"
_HEAD = "| cluster | clients | proposals/s | against etcd | p50 ms | p99 ms | CPU µs per entry, three nodes |"
_TEXT = """# Raft on {python}

Three nodes and a Python client, one process each on one machine, with 100-byte values. *Durable* syncs the log
before an entry counts. Measured by `make bench-raft`: the median of {rounds} interleaved rounds of {seconds:g} s a row.
{machine}. {date}, at an initial load average of {load:.1f}.
"""

Samples = dict[tuple[str, int], list[tuple[float, float, float, float]]]
"""By cluster and number of clients: the rate, p50, p99 and CPU time of each round."""
Put = Callable[[str, str], Awaitable[object]]


async def bench(seconds: float, output: Path | None) -> None:
    """Print the table."""
    python, load, date = platform.python_implementation(), os.getloadavg()[0], time_of_day()
    samples: Samples = defaultdict(list)
    for _ in range(_ROUNDS):
        await _round(seconds, samples)
    text = _TEXT.format(python=python, rounds=_ROUNDS, seconds=seconds, machine=this_machine(), date=date, load=load)
    lines = [text, _HEAD, "|---|--:|--:|--:|--:|--:|--:|"]
    medians = {key: [median(column) for column in zip(*rounds, strict=True)] for key, rounds in samples.items()}
    for (kind, clients), (rate, p50, p99, cpu) in medians.items():
        ratio = f"{rate / medians[_ETCD, clients][0]:.2f}" if (_ETCD, clients) in medians else "–"
        lines.append(f"| {kind} | {clients} | {rate:,.0f} | {ratio} | {p50:.1f} | {p99:.1f} | {cpu:,.0f} |")
    if find_etcd() is None:
        lines.append("\nThere is no etcd here; `apt-get install etcd-server` adds it to the table.")
    print(*lines, sep="\n")
    if output is not None:
        write_section(f"raft-{python.lower()}", "\n".join(lines), output)


async def _round(seconds: float, samples: Samples) -> None:
    for backend in ("asyncio", "trio"):
        for durable in (False, True):
            with tempfile.TemporaryDirectory() as directory:
                path = Path(directory) if durable else None
                async with Cluster(3, path, backend) as cluster:
                    await _warm_up(cluster)
                    kind = f"orbit_net, {backend}, {'durable' if durable else 'in memory'}"
                    await _measure(kind, cluster.put, cluster.processes.pids, seconds, samples)
    if (binary := find_etcd()) is not None:
        with tempfile.TemporaryDirectory() as directory:
            async with Etcd(binary, Path(directory)) as etcd:
                await _load(etcd.put, 8, WARM_UP)
                await _measure(_ETCD, etcd.put, etcd.processes.pids, seconds, samples)


async def _warm_up(cluster: Cluster) -> None:
    """Write until the leader is stable. JIT warm-up can cause elections."""

    async def put(key: str, value: str) -> None:
        await cluster.put(key, value)  # whatever becomes of it

    before = -1
    while before != (before := await cluster.term()):
        await _load(put, 8, WARM_UP)


async def _measure(kind: str, put: Put, pids: Sequence[int], seconds: float, samples: Samples) -> None:
    for clients in (1, 64):
        before = cpu_seconds(pids)
        started = time.perf_counter()
        latencies = sorted(await _load(put, clients, seconds))
        elapsed = time.perf_counter() - started
        count = len(latencies)
        cpu = (cpu_seconds(pids) - before) / count * 1e6
        p50, p99 = (latencies[int(count * share)] * 1e3 for share in (0.5, 0.99))
        samples[kind, clients].append((count / elapsed, p50, p99, cpu))


async def _load(put: Put, clients: int, seconds: float) -> list[float]:
    """Run ``clients`` tasks that each write sequentially; return the latencies in seconds."""
    latencies: list[float] = []
    end = time.perf_counter() + seconds

    async def client(number: int) -> None:
        while (started := time.perf_counter()) < end:
            if await put(f"key-{number}", _VALUE) is False:
                raise RuntimeError("the outcome of a proposal is unknown; is the machine overloaded?")
            latencies.append(time.perf_counter() - started)

    async with anyio.create_task_group() as tasks:
        for number in range(clients):
            tasks.start_soon(client, number)
    return latencies
