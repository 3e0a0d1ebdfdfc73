"""The measured node: ``python -m benchmarks.durable_worker STORE LOOP STORED_ACTORS``.

It writes ``{}`` when it is ready, or ``{"missing": reason}``. Then it answers each line of JSON:
{"workload", "seconds"} → {"rate", "cpu_us"}
"""

from __future__ import annotations

import json
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import anyio
import pytest
from anyio import to_thread

from orbit_net._base.aio.gather import gather
from orbit_net._cluster.state.store import MAX_WRITES, StateStore, Write
from orbit_net.actors import Actor
from orbit_net.node import NodeConfig, OrbitNode

_ACTORS = 64
_FILLERS = 10

Call = Callable[[int], Awaitable[object]]


@dataclass
class Total:
    """The state of a counter."""

    value: int = 0


class Counter(Actor[Total]):
    """Changes its state in every call."""

    async def add(self, amount: int) -> int:
        self.state.value += amount
        return self.state.value


class Stateless:
    """A plain actor with the same method."""

    def __init__(self, reference: object) -> None:
        pass

    async def add(self, amount: int) -> int:
        return amount


async def _settings(store: str, stack: AsyncExitStack) -> dict[str, Any]:
    """Start the store's server, if it has one, and return the configuration that selects it."""
    sys.path.append(str(Path(__file__).resolve().parents[2] / "tests"))
    from support import etcd_server, postgres_server

    if store == "postgres":
        return {"state": {"postgres": stack.enter_context(postgres_server.postgres()).url("postgres")}}
    if store == "etcd":
        if etcd_server.BINARY is None:
            pytest.skip("etcd is not installed")
        [server] = await stack.enter_async_context(etcd_server.etcd())
        return {"directory": {"kind": "etcd", "endpoints": [server.endpoint]}}
    return {"directory": {"kind": "raft"}} if store == "keyspace" else {}


async def _fill(store: StateStore, numbers: range, data: bytes) -> None:
    """Store records of actors that are never called."""

    async def write(starts: range) -> None:
        for start in starts:
            await store.commit([Write(f"Counter/{one}", 0, 0, data) for one in numbers[start : start + MAX_WRITES]])

    starts = range(0, len(numbers), MAX_WRITES)
    await gather(write, [(starts[index::_FILLERS],) for index in range(_FILLERS)])


async def _sample(call: Call, seconds: float) -> dict[str, float]:
    """Call each actor repeatedly; return the calls per second and the CPU microseconds per call."""
    calls, started, cpu = 0, time.perf_counter(), time.process_time()

    async def repeat(key: int) -> None:
        nonlocal calls
        while True:
            await call(key)
            calls += 1
            if time.perf_counter() - started >= seconds:
                return

    await gather(repeat, zip(range(_ACTORS)))
    return {"rate": calls / (time.perf_counter() - started), "cpu_us": (time.process_time() - cpu) / calls * 1e6}


async def _start(kind: str, size: int, stack: AsyncExitStack) -> dict[str, Call]:
    """Start a node with ``size`` stored actors, and return its workloads."""
    own = {"name": "bench", "listen": "127.0.0.1:0", "data": stack.enter_context(tempfile.TemporaryDirectory())}
    node = await stack.enter_async_context(OrbitNode(NodeConfig.load(node=own, **await _settings(kind, stack))))
    node.register(Counter)
    node.register(Stateless)
    await node.wait_ready()
    store, versions = node.actors.store, [0] * _ACTORS
    assert store is not None
    counters = [node.actors.actor(Counter, key) for key in range(_ACTORS)]
    plain = [node.actors.actor(Stateless, key) for key in range(_ACTORS)]
    await counters[0].add(1)
    [record] = await store.scan(limit=1)
    await _fill(store, range(size), record.data)

    async def bare(key: int) -> None:
        [versions[key]] = await store.commit([Write(f"Bare/#{key}", versions[key], 0, record.data)])

    return {"bare": bare, "stateless": lambda key: plain[key].add(1), "durable": lambda key: counters[key].add(1)}


async def _serve(kind: str, size: int) -> None:
    async with AsyncExitStack() as stack:
        try:
            workloads = await _start(kind, size, stack)
        except pytest.skip.Exception as skipped:  # how the tests' servers report a missing program
            print(json.dumps({"missing": str(skipped)}), flush=True)
            return
        print("{}", flush=True)
        while line := await to_thread.run_sync(sys.stdin.readline, abandon_on_cancel=True):
            asked = json.loads(line)
            print(json.dumps(await _sample(workloads[asked["workload"]], asked["seconds"])), flush=True)


if __name__ == "__main__":
    anyio.run(_serve, sys.argv[1], int(sys.argv[3]), backend=sys.argv[2])
