"""Durable calls on one node, beside stateless calls and bare writes to the same store."""

from __future__ import annotations

import sys
import tempfile
from collections.abc import AsyncGenerator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from orbit_net._actors.state.store import Write
from orbit_net.actors import Actor
from orbit_net.node import NodeConfig, OrbitNode

from ..processes import Missing
from ..workloads import Workloads, repeat

_ACTORS = 64


@dataclass
class Total:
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


@asynccontextmanager
async def running(
    name: str, listen: str, classes: Sequence[type] = (Counter, Stateless), **settings: Any
) -> AsyncGenerator[OrbitNode, None]:
    """Run a node that hosts ``classes``."""
    with tempfile.TemporaryDirectory() as data:
        config = NodeConfig.load(node={"name": name, "listen": listen, "data": data}, **settings)
        async with OrbitNode(config) as node:
            for actor_class in classes:
                node.register(actor_class)
            await node.wait_ready()
            yield node


async def _settings(store: str, stack: AsyncExitStack) -> dict[str, Any]:
    """Start the store's server, if it has one, and return the configuration that selects it."""
    if store in ("SQLite", "key space"):
        return {} if store == "SQLite" else {"directory": {"kind": "raft"}}
    sys.path.append(str(Path(__file__).resolve().parents[3] / "tests"))
    import pytest

    from support import etcd_server, postgres_server

    if store == "PostgreSQL":
        try:
            return {"state": {"postgres": stack.enter_context(postgres_server.postgres()).url("postgres")}}
        except pytest.skip.Exception as skipped:
            raise Missing(str(skipped)) from None
    if etcd_server.BINARY is None:
        raise Missing("etcd is not installed")
    [server] = await stack.enter_async_context(etcd_server.etcd())
    return {"directory": {"kind": "etcd", "endpoints": [server.endpoint]}}


@asynccontextmanager
async def connect(kind: str) -> AsyncGenerator[Workloads, None]:
    async with AsyncExitStack() as stack, running("a", "127.0.0.1:0", **await _settings(kind, stack)) as node:
        store, versions = node.actors.store, [0] * _ACTORS
        counters = [node.actors.actor(Counter, key) for key in range(_ACTORS)]
        plain = [node.actors.actor(Stateless, key) for key in range(_ACTORS)]
        await counters[0].add(1)
        [record] = await store.scan(after="Counter", limit=1)

        async def bare(key: int) -> None:
            [versions[key]] = await store.commit([Write(f"Bare/#{key}", versions[key], 0, record.data)])

        calls = {"bare": bare, "stateless": lambda key: plain[key].add(1), "durable": lambda key: counters[key].add(1)}
        yield {name: partial(repeat, call, _ACTORS) for name, call in calls.items()}
