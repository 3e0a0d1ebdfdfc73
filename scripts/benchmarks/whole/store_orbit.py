"""orbit_net in the comparison of replicated stores: a node, a client, and the process that measures and is a client."""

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
from .store import PREFIX, Callers, audit, cost, cost_on_node, idle_cost
from .store_clients import Assignment, cost_on_clients, started_clients
from .store_rows import IDLE, ROWS, Row
from .wallets import Wallet, open_accounts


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

    async def total(self) -> int:
        return sum([purse.balance async for _, purse in self._cluster.scan(Wallet, prefix=PREFIX)])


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
        yield {"role": role} | Callers(_Store(node)).commands()


@asynccontextmanager
async def _run_client(argument: str) -> AsyncGenerator[Workloads, None]:
    assignment = Assignment.parse(argument)
    async with actors.connect(list(assignment.addresses.values())) as client:
        yield Callers(_Accounts(client), assignment.part).commands()


@asynccontextmanager
async def _measure_cluster(kind: str) -> AsyncGenerator[Workloads, None]:
    async def measure(row: Row, seconds: float) -> Figures:
        if row.is_on_node:
            figures = await cost_on_node(nodes, row.label, seconds)
        elif row.place == "four clients":
            figures = await cost_on_clients(clients, row.label, seconds, nodes_cpu)
        else:
            figures = await cost(partial(callers.run, row, seconds), nodes_cpu)
        if row.is_transfer:
            await audit(accounts)
        return figures

    hosts = new_hosts()
    with started(kind, hosts) as nodes:
        await find_leader(nodes)
        nodes_cpu = partial(cpu, *nodes)
        async with actors.connect(list(addresses(hosts).values())) as client:
            await open_accounts(client)
            accounts = _Accounts(client)
            callers = Callers(accounts)
            rows = {work: partial(measure, row) for work, row in ROWS.items()}
            with started_clients(f"{__name__}:CLIENT", addresses(hosts)) as clients:
                yield {IDLE: partial(idle_cost, nodes_cpu)} | rows


CLIENT = SimpleNamespace(connect=_run_client)
CLUSTER = SimpleNamespace(connect=_measure_cluster)
