"""The rolling-restart benchmark: the longest stall of a client that writes while each of three nodes is restarted."""

from __future__ import annotations

import signal
import subprocess
import tempfile
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from time import perf_counter
from typing import Final

import anyio
from benchmarks.workloads import Figures, Workloads

from clusters.processes import Processes
from clusters.raft.bench import etcd_leader, etcd_members
from clusters.raft.cluster import Cluster
from orbit_net.client import BackoffPolicy, Channel, ChannelSettings
from orbit_net.errors import RpcError
from orbit_net.proto.etcdserverpb import PutRequest
from orbit_net.proto.etcdserverpb.services import KvStub

_TIMEOUT: Final = 1.0
"""Seconds after which a write counts as failed, and the client sends the next."""
_WRITES: Final = 10
"""Writes between two steps, which show that the cluster serves."""


@dataclass(frozen=True)
class _Nodes:
    processes: Processes
    start: Callable[[str], None]
    leader: Callable[[], Awaitable[str]]
    put: Callable[[str], Awaitable[object]]


@asynccontextmanager
async def connect(kind: str) -> AsyncGenerator[Workloads, None]:
    """Start etcd, or our nodes on the event loop ``kind``."""
    async with AsyncExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        nodes = await (_etcd(folder, stack) if kind == "etcd" else _ours(kind, folder, stack))
        yield {"trial": lambda _: _restart_all(nodes)}


async def _ours(loop: str, folder: Path, stack: AsyncExitStack) -> _Nodes:
    cluster = await stack.enter_async_context(Cluster(3, folder, loop, forward=True))
    await cluster.wait_caught_up()
    return _Nodes(
        cluster.processes,
        cluster.start,
        cluster.leader,
        lambda name: cluster.stubs[name].put("key", "value", timeout=_TIMEOUT),
    )


async def _etcd(folder: Path, stack: AsyncExitStack) -> _Nodes:
    members, processes = etcd_members(folder), stack.enter_context(Processes())
    settings = ChannelSettings(backoff=BackoffPolicy(initial=0.02, multiplier=1.0))
    channels = {}

    def start(name: str) -> None:
        processes.start(name, members[name].command, output=subprocess.DEVNULL)

    for name, member in members.items():
        start(name)
        channels[name] = await stack.enter_async_context(Channel(member.client, settings=settings))
    return _Nodes(
        processes,
        start,
        lambda: etcd_leader(channels),
        lambda name: KvStub(channels[name]).put(PutRequest(key=b"key", value=b"value"), timeout=_TIMEOUT),
    )


async def _restart_all(nodes: _Nodes) -> Figures:
    """Restart the leader, and then the others. The client uses a node whose turn it is not."""
    first = await nodes.leader()
    order = [first, *sorted(set(nodes.processes) - {first})]
    entry, failed, times = order[1], 0, [perf_counter()]

    async def write() -> None:
        nonlocal failed
        while True:
            try:
                await nodes.put(entry)
                times.append(perf_counter())
            except RpcError:
                failed += 1

    async def progress() -> None:
        goal = len(times) + _WRITES
        while len(times) < goal:
            await anyio.sleep(0.005)

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(write)
        for name, entry in zip(order, [*order[1:], first], strict=True):  # noqa: B007 - write() reads it
            await progress()
            nodes.processes.signal(name, signal.SIGTERM)
            await anyio.to_thread.run_sync(nodes.processes.wait, name)
            await progress()
            nodes.start(name)
            await _wait_serving(nodes, name)
        tasks.cancel_scope.cancel()
    stall = max(later - earlier for earlier, later in pairwise(times))
    return {"ms": 1e3 * stall, "failed": failed, "calls_made": len(times) - 1 + failed}


async def _wait_serving(nodes: _Nodes, name: str) -> None:
    with anyio.fail_after(60):
        while True:
            with suppress(RpcError):
                await nodes.put(name)
                return
            await anyio.sleep(0.05)
