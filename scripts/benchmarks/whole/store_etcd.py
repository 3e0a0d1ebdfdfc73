"""etcd in the comparison of replicated stores: a client, and the process that measures three members and is one too."""

from __future__ import annotations

import subprocess
import tempfile
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from types import SimpleNamespace

from clusters.processes import Processes, cpu_seconds
from clusters.raft.bench import etcd_leader, etcd_members
from etcdserverpb.rpc_pb2 import Compare, PutRequest, RangeRequest, RequestOp, TxnRequest
from etcdserverpb.rpc_pb2_grpc import KVStub
from grpc import aio

from benchmarks.workloads import Figures, Workloads, check
from orbit_net.client import Channel

from .nodes import ask
from .store import ACCOUNTS, OPENING, PREFIX, Callers, audit, cost, idle_cost
from .store_clients import Assignment, cost_on_clients, started_clients
from .store_rows import IDLE, ROWS, Row

_BATCH = 100
"""Writes in one Txn of the set-up. etcd allows 128."""


class _Store:
    """A client of one member. No other process writes its accounts during a sample, so it can remember the balances."""

    def __init__(self, channels: dict[str, Channel], stubs: dict[str, KVStub]) -> None:
        self._channels = channels
        self._stubs = stubs
        self._stub = next(iter(stubs.values()))
        self._balances: dict[str, int] = {}

    async def open_accounts(self) -> None:
        self._stub = self._stubs[await etcd_leader(self._channels)]
        writes = [RequestOp(request_put=PutRequest(key=key.encode(), value=b"%d" % OPENING)) for key in ACCOUNTS]
        for first in range(0, len(writes), _BATCH):
            await self._stub.Txn(TxnRequest(success=writes[first : first + _BATCH]))

    async def prepare(self, row: Row, _: float = 0) -> Figures:
        """Choose the member for a row, and learn the balances that other processes have changed."""
        member = await etcd_leader(self._channels)
        if row.place == "a follower":
            member = min(self._stubs.keys() - {member})
        self._stub = self._stubs[member]
        if row.is_transfer:
            self._balances = await self._read_balances()
        return {}

    async def transfer(self, source: str, target: str, amount: int) -> bool:
        before = {key: self._balances[key] for key in (source, target)}
        if before[source] < amount:
            return False
        after = {source: before[source] - amount, target: before[target] + amount}
        unchanged = [Compare(target=Compare.VALUE, key=key.encode(), value=b"%d" % n) for key, n in before.items()]
        writes = [RequestOp(request_put=PutRequest(key=key.encode(), value=b"%d" % n)) for key, n in after.items()]
        response = await self._stub.Txn(TxnRequest(compare=unchanged, success=writes))
        check(response.succeeded, True)
        self._balances.update(after)
        return True

    async def balance(self, account: str) -> int:
        response = await self._stub.Range(RangeRequest(key=account.encode()))
        return int(response.kvs[0].value)

    async def total(self) -> int:
        balances = await self._read_balances()
        return sum(balances.values())

    async def put(self, key: str, value: str) -> None:
        await self._stub.Put(PutRequest(key=key.encode(), value=value.encode()))

    async def get(self, key: str) -> str | None:
        response = await self._stub.Range(RangeRequest(key=key.encode()))
        return response.kvs[0].value.decode() if response.kvs else None

    async def _read_balances(self) -> dict[str, int]:
        response = await self._stub.Range(RangeRequest(key=PREFIX.encode(), range_end=PREFIX.encode() + b"\xff"))
        return {pair.key.decode(): int(pair.value) for pair in response.kvs}


@asynccontextmanager
async def _connected(addresses: dict[str, str]) -> AsyncGenerator[_Store, None]:
    async with AsyncExitStack() as stack:
        channels, stubs = {}, {}
        for name, address in addresses.items():
            channels[name] = await stack.enter_async_context(Channel(address))
            stubs[name] = KVStub(await stack.enter_async_context(aio.insecure_channel(address)))
        yield _Store(channels, stubs)


@asynccontextmanager
async def _run_client(argument: str) -> AsyncGenerator[Workloads, None]:
    assignment = Assignment.parse(argument)
    async with _connected(assignment.addresses) as store:
        preparations = {f"prepare {work}": partial(store.prepare, row) for work, row in ROWS.items()}
        yield preparations | Callers(store, assignment.part).commands()


@asynccontextmanager
async def connect(_: str) -> AsyncGenerator[Workloads, None]:
    def members_cpu() -> float:
        return cpu_seconds(processes.pids) * 1e6

    async def measure(row: Row, seconds: float) -> Figures:
        await store.prepare(row)
        if row.place == "four clients":
            for client in clients:
                ask(client, f"prepare {row.label}")
            figures = await cost_on_clients(clients, row.label, seconds, members_cpu)
        else:
            figures = await cost(partial(callers.run, row, seconds), members_cpu)
        if row.is_transfer:
            await audit(store)
        return figures

    async with AsyncExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        processes = stack.enter_context(Processes())
        addresses = {}
        for name, member in etcd_members(folder).items():
            processes.start(name, member.command, output=subprocess.DEVNULL)
            addresses[name] = member.client
        store = await stack.enter_async_context(_connected(addresses))
        await store.open_accounts()
        callers = Callers(store)
        clients = stack.enter_context(started_clients(f"{__name__}:CLIENT", addresses))
        yield {IDLE: partial(idle_cost, members_cpu)} | {work: partial(measure, row) for work, row in ROWS.items()}


CLIENT = SimpleNamespace(connect=_run_client)
