"""etcd in the comparison of replicated stores: the process that measures three members, and is their client."""

from __future__ import annotations

import subprocess
import tempfile
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path

from clusters.processes import Processes, cpu_seconds
from clusters.raft.bench import etcd_leader, etcd_members
from etcdserverpb.rpc_pb2 import Compare, PutRequest, RangeRequest, RequestOp, TxnRequest
from etcdserverpb.rpc_pb2_grpc import KVStub
from grpc import aio

from benchmarks.workloads import Figures, Workloads, check
from orbit_net.client import Channel

from .store import BALANCE, audit, cost, idle_cost, run_callers
from .store_rows import IDLE, ROWS, Row


class _Store:
    """A client of one member. It is the only writer, so the balances that it remembers are always right."""

    def __init__(self, stub: KVStub, balances: dict[str, int]) -> None:
        self._stub = stub
        self._balances = balances

    async def transfer(self, source: str, target: str, amount: int) -> bool:
        before = {key: self._balances.get(key) or await self.balance(key) for key in (source, target)}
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
        if (text := await self.get(account)) is None:
            await self.put(account, str(BALANCE))
            return BALANCE
        return int(text)

    async def put(self, key: str, value: str) -> None:
        await self._stub.Put(PutRequest(key=key.encode(), value=value.encode()))

    async def get(self, key: str) -> str | None:
        response = await self._stub.Range(RangeRequest(key=key.encode()))
        return response.kvs[0].value.decode() if response.kvs else None


@asynccontextmanager
async def connect(_: str) -> AsyncGenerator[Workloads, None]:
    def members_cpu() -> float:
        return cpu_seconds(processes.pids) * 1e6

    async def measure(row: Row, seconds: float) -> Figures:
        leader = await etcd_leader(channels)
        store = stores[min(stores.keys() - {leader}) if row.place == "follower" else leader]
        figures = await cost(partial(run_callers, store, row, seconds), members_cpu)
        await audit(store)
        return figures

    async with AsyncExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        processes = stack.enter_context(Processes())
        channels, stores, balances = {}, {}, {}
        for name, member in etcd_members(folder).items():
            processes.start(name, member.command, output=subprocess.DEVNULL)
            channels[name] = await stack.enter_async_context(Channel(member.client))
            stores[name] = _Store(
                KVStub(await stack.enter_async_context(aio.insecure_channel(member.client))), balances
            )
        yield {IDLE: partial(idle_cost, members_cpu)} | {work: partial(measure, row) for work, row in ROWS.items()}
