"""The Raft benchmark: durable writes to the leader of three nodes, ours or etcd's, or to one of our followers."""

from __future__ import annotations

import random
import subprocess
import tempfile
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

import anyio
from benchmarks.processes import Missing
from benchmarks.workloads import Figures, Workloads, repeat

from clusters.etcd import etcd_command, find_etcd
from clusters.processes import Processes, cpu_seconds
from clusters.raft.cluster import Cluster
from orbit_net.client import Channel
from orbit_net.errors import RpcError
from orbit_net.proto.etcdserverpb import PutRequest, StatusRequest
from orbit_net.proto.etcdserverpb.services import KvStub, MaintenanceStub

_VALUE = "x" * 100
_FORWARDED = " forwarded"

Started = tuple[Callable[[int], Awaitable[object]], Processes]


@asynccontextmanager
async def connect(kind: str) -> AsyncGenerator[Workloads, None]:
    """Start etcd, or our nodes for a ``kind`` of "LOOP" or "LOOP forwarded". CPU time is that of the three nodes."""
    async with AsyncExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        if kind.endswith(_FORWARDED):
            cluster = await stack.enter_async_context(Cluster(3, folder, kind.removesuffix(_FORWARDED), forward=True))
            yield {"one": partial(_through_follower, cluster, 1), "many": partial(_through_follower, cluster, 64)}
            return
        put, processes = await (_etcd(folder, stack) if kind == "etcd" else _ours(kind, folder, stack))
        cpu = partial(cpu_seconds, processes.pids)
        yield {"one": partial(repeat, put, 1, cpu=cpu), "many": partial(repeat, put, 64, cpu=cpu)}


async def _ours(loop: str, folder: Path, stack: AsyncExitStack) -> Started:
    async def put(number: int) -> None:
        while not await cluster.put(f"key-{number}", _VALUE):
            pass  # a write with an unknown outcome does not count

    cluster = await stack.enter_async_context(Cluster(3, folder, loop))
    return put, cluster.processes


async def _through_follower(cluster: Cluster, writers: int, seconds: float) -> Figures:
    async def put(number: int) -> None:
        while True:
            with suppress(RpcError):  # a write with an unknown outcome does not count
                await cluster.stubs[follower].put(f"key-{number}", _VALUE, timeout=3.0)
                return

    follower = min(cluster.hosts.keys() - {await cluster.leader()})
    return await repeat(put, writers, seconds, partial(cpu_seconds, cluster.processes.pids))


class EtcdMember(NamedTuple):
    client: str
    command: list[str]


def etcd_members(folder: Path) -> dict[str, EtcdMember]:
    """Return three members on loopback addresses of their own, by name."""
    if (binary := find_etcd()) is None:
        raise Missing("etcd is not installed")
    net = f"127.{random.randrange(1, 255)}.{random.randrange(1, 255)}"
    peers = {f"e{number}": f"{net}.{number}:2380" for number in (1, 2, 3)}
    clients = {f"e{number}": f"{net}.{number}:2379" for number in (1, 2, 3)}
    return {
        name: EtcdMember(client, etcd_command(binary, name, folder / name, client, peers))
        for name, client in clients.items()
    }


async def _etcd(folder: Path, stack: AsyncExitStack) -> Started:
    processes, channels = stack.enter_context(Processes()), {}
    for name, member in etcd_members(folder).items():
        processes.start(name, member.command, output=subprocess.DEVNULL)
        channels[name] = await stack.enter_async_context(Channel(member.client))
    stub = KvStub(channels[await etcd_leader(channels)])
    return lambda number: stub.put(PutRequest(key=b"key-%d" % number, value=_VALUE.encode()), timeout=3.0), processes


async def etcd_leader(channels: Mapping[str, Channel]) -> str:
    """Wait for a leader, and return its name."""
    with anyio.fail_after(30):
        while True:
            for name, channel in channels.items():
                with suppress(RpcError):
                    status = await MaintenanceStub(channel).status(StatusRequest())
                    if status.leader == status.header.member_id:
                        return name
            await anyio.sleep(0.1)
