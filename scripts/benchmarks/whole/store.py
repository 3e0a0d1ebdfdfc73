"""The comparison of replicated stores: the callers that every store gets, and their measurement."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from time import perf_counter, process_time
from typing import Protocol

import anyio

from benchmarks.processes import Worker
from benchmarks.workloads import Figures, Workloads, check, repeat

from .nodes import ask, cpu, find_leader
from .store_rows import ROWS, Row

BALANCE = 10**9
_SETTLE = 0.3
"""Seconds in which followers finish the previous writes: a few heartbeats of any store."""
_VALUE = "x" * 100


class Store(Protocol):
    async def transfer(self, source: str, target: str, amount: int) -> bool:
        """Move an amount between two accounts, and return False if the source does not cover it."""

    async def balance(self, account: str) -> int: ...

    async def put(self, key: str, value: str) -> object: ...

    async def get(self, key: str) -> object:
        """Read a value linearizably."""


async def run_callers(store: Store, row: Row, seconds: float) -> Figures:
    """Run the callers of a row. Each has its own key and two accounts, and waits for each result."""

    async def transfer(caller: int) -> None:
        check(await store.transfer(f"payer-{caller}", f"payee-{caller}", 1), True)

    async def read(_: int) -> None:
        check(await store.get("0"), _VALUE)  # after the rows of put

    calls = {"transfer": transfer, "put": lambda caller: store.put(str(caller), _VALUE), "read": read}
    return await repeat(calls[row.call], row.callers, seconds)


async def audit(store: Store, _: float = 0) -> Figures:
    """Check that an overdraft is refused, and that the transfers have kept the sum of two accounts."""
    check(await store.transfer("payer-0", "payee-0", 3 * BALANCE), False)
    check(await store.balance("payer-0") + await store.balance("payee-0"), 2 * BALANCE)
    return {}


def commands(store: Store) -> Workloads:
    """Return the commands of a node that runs callers."""
    return {"audit": partial(audit, store)} | {work: partial(run_callers, store, row) for work, row in ROWS.items()}


async def cost(callers: Callable[[], Awaitable[Figures]], servers_cpu: Callable[[], float]) -> Figures:
    """Return the rate of the callers, and the CPU time that this process and the servers use for one call."""
    before = servers_cpu() + process_time() * 1e6
    figures = await callers()
    return {"rate": figures["rate"], "total_us": (servers_cpu() + process_time() * 1e6 - before) / figures["calls"]}


async def idle_cost(servers_cpu: Callable[[], float], seconds: float) -> Figures:
    """Return the CPU microseconds that the servers use in an idle second."""
    await anyio.sleep(_SETTLE)
    before, began = servers_cpu(), perf_counter()
    await anyio.sleep(seconds)
    return {"total_us": (servers_cpu() - before) / (perf_counter() - began)}


async def cost_on_node(nodes: list[Worker], work: str, seconds: float) -> Figures:
    """Measure a row whose callers are in the process of the leader or of a follower."""

    async def callers() -> Figures:
        return ask(node, work, seconds)

    leader = await find_leader(nodes)
    node = leader if ROWS[work].place == "leader" else next(node for node in nodes if node is not leader)
    return await cost(callers, partial(cpu, *nodes))
