"""The comparison of replicated stores: the callers that every store gets, and their measurement."""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable
from functools import partial
from time import perf_counter, process_time
from typing import NamedTuple, Protocol

import anyio

from benchmarks.processes import Worker
from benchmarks.workloads import Figures, Workloads, check, repeat

from .nodes import ask, cpu, find_leader
from .store_rows import ROWS, Row

BALANCE = 10**9
PREFIX = "stored-"
ACCOUNTS = [f"{PREFIX}{number}" for number in range(10_000)]
OPENING = BALANCE + 1
"""The first balance of a stored account. An actor that was never stored has another, which the audit would notice."""
_SETTLE = 0.3
"""Seconds in which followers finish the previous writes: a few heartbeats of any store."""
_VALUE = "x" * 100


class Store(Protocol):
    async def transfer(self, source: str, target: str, amount: int) -> bool:
        """Move an amount between two accounts, and return False if the source does not cover it."""

    async def balance(self, account: str) -> int:
        """Read a balance linearizably."""

    async def total(self) -> int:
        """Return the sum of all stored accounts."""

    async def put(self, key: str, value: str) -> object: ...

    async def get(self, key: str) -> object:
        """Read a value linearizably."""


class Part(NamedTuple):
    """One of the equal parts into which processes divide the callers of a row."""

    number: int
    of: int


_WHOLE = Part(0, 1)


class Callers:
    """The callers of one process. Each walks through its own share of the accounts, and waits for each result."""

    def __init__(self, store: Store, part: Part = _WHOLE) -> None:
        self._store = store
        self._part = part
        self._steps: Counter[range] = Counter()  # by share; kept between samples, which are too short for a whole walk

    async def run(self, row: Row, seconds: float) -> Figures:
        async def transfer(caller: int) -> None:
            payer = self._advance(range(2 * caller, len(ACCOUNTS), 2 * row.callers))
            check(await self._store.transfer(ACCOUNTS[payer], ACCOUNTS[payer + 1], 1), True)

        async def read(caller: int) -> None:
            account = self._advance(range(caller, len(ACCOUNTS), row.callers))
            check(await self._store.balance(ACCOUNTS[account]) > 0, True)

        async def put(caller: int) -> None:
            await self._store.put(str(caller), _VALUE)

        async def get(_: int) -> None:
            check(await self._store.get("0"), _VALUE)  # after the rows of put

        call = {"actor transfer": transfer, "actor read": read, "key-value put": put, "key-value get": get}[row.call]
        own = range(self._part.number, row.callers, self._part.of)
        return await repeat(lambda task: call(own[task]), len(own), seconds)

    def commands(self) -> Workloads:
        """Return a command for each row."""
        return {work: partial(self.run, row) for work, row in ROWS.items()}

    def _advance(self, share: range) -> int:
        """Return the next account of a share. The first follows the last."""
        step = self._steps[share]
        self._steps[share] = step + 1
        return share[step % len(share)]


async def audit(store: Store, _: float = 0) -> Figures:
    """Check that an overdraft is refused, and that the transfers have kept the sums of one pair and of all accounts."""
    payer, payee = ACCOUNTS[:2]
    check(await store.transfer(payer, payee, 3 * OPENING), False)
    check(await store.balance(payer) + await store.balance(payee), 2 * OPENING)
    check(await store.total(), len(ACCOUNTS) * OPENING)
    return {}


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
    node = leader if ROWS[work].place == "a leader" else next(node for node in nodes if node is not leader)
    return await cost(callers, partial(cpu, *nodes))
