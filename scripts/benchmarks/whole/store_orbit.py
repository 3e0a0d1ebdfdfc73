"""orbit_net in the comparison of replicated stores: a node, and the process that measures three and is their client."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from functools import partial
from types import SimpleNamespace
from typing import Any

from benchmarks.workloads import Figures, Workloads
from orbit_net import actors
from orbit_net.errors import InvocationFailed
from orbit_net.node import EmbeddedNode
from orbit_net.raft import KeyValueStore, ReplicatedKeyValue

from .nodes import Place, addresses, cpu, find_leader, new_hosts, started
from .store import audit, commands, cost, cost_on_node, idle_cost, run_callers
from .store_rows import IDLE, ROWS
from .wallets import Wallet


class _Accounts:
    """The accounts, through a node or a client."""

    def __init__(self, cluster: Any) -> None:
        self._cluster = cluster

    async def transfer(self, source: str, target: str, amount: int) -> bool:
        try:
            await self._cluster.actor(Wallet, source).pay([target], amount)
        except InvocationFailed:
            return False
        return True

    async def balance(self, account: str) -> int:
        return await self._cluster.actor(Wallet, account).balance()


class _Store(_Accounts):
    def __init__(self, node: EmbeddedNode) -> None:
        super().__init__(node)
        values = ReplicatedKeyValue(node.raft)
        self.put, self.get = values.put, values.get


@asynccontextmanager
async def connect(argument: str) -> AsyncGenerator[Workloads, None]:
    async def role(_: float) -> Figures:
        await node.wait_ready()
        return {"leader": node.raft.is_leader()}

    place = Place.parse(argument)
    node = EmbeddedNode(
        place.name, place.addresses(), data=place.folder, actors=[Wallet], state_machine=KeyValueStore()
    )
    async with node:
        yield {"role": role} | commands(_Store(node))


@asynccontextmanager
async def _measure_cluster(kind: str) -> AsyncGenerator[Workloads, None]:
    async def measure(work: str, seconds: float) -> Figures:
        if ROWS[work].place == "client":
            figures = await cost(partial(run_callers, accounts, ROWS[work], seconds), nodes_cpu)
        else:
            figures = await cost_on_node(nodes, work, seconds)
        await audit(accounts)
        return figures

    hosts = new_hosts()
    with started(kind, hosts) as nodes:
        await find_leader(nodes)
        nodes_cpu = partial(cpu, *nodes)
        async with actors.connect(list(addresses(hosts).values())) as client:
            accounts = _Accounts(client)
            yield {IDLE: partial(idle_cost, nodes_cpu)} | {work: partial(measure, work) for work in ROWS}


CLUSTER = SimpleNamespace(connect=_measure_cluster)
