"""PySyncObj in the comparison of replicated stores: a node, and the process that measures three.

PySyncObj acknowledges entries without syncing its journal, and has no setting or hook for that. For equal durability,
a subclass overrides two private methods of the pinned version. A write that was not synced fails the measurement.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager
from functools import partial
from types import SimpleNamespace
from typing import Any

import anyio
from pysyncobj import FAIL_REASON, SyncObj, SyncObjConf, replicated

from benchmarks.workloads import Figures, Workloads, check

from .nodes import Place, ask, cpu, find_leader, started
from .store import ACCOUNTS, OPENING, Callers, audit, cost_on_node, idle_cost
from .store_rows import IDLE, PYSYNCOBJ_SETTINGS, ROWS, figure_with

_SHIPPED = {"appendEntriesUseBatch": True, "appendEntriesPeriod": 0.1, "autoTickPeriod": 0.05}
_SETTINGS = {
    "5 ms": _SHIPPED | {"appendEntriesPeriod": 0.005, "autoTickPeriod": 0.005},
    "unbatched": _SHIPPED | {"appendEntriesUseBatch": False},
    "shipped": _SHIPPED,
}


class _Bank(SyncObj):
    def __init__(self, place: Place, config: SyncObjConf) -> None:
        self.synced = 0  # the last durable index; attributes that are set this early are not replicated
        super().__init__(place.address(), [place.address(name) for name in place.hosts if name != place.name], config)
        self._balances: dict[str, int] = {}
        self._values: dict[str, str] = {}

    @replicated
    def open_accounts(self) -> None:
        self._balances = dict.fromkeys(ACCOUNTS, OPENING)

    @replicated
    def transfer(self, source: str, target: str, amount: int) -> bool:
        rest = self._balances[source] - amount
        if rest < 0:
            return False
        self._balances[source] = rest
        self._balances[target] += amount
        return True

    @replicated
    def balance(self, account: str) -> int:
        return self._balances[account]

    @replicated
    def total(self) -> int:
        return sum(self._balances.values())

    @replicated
    def put(self, key: str, value: str) -> bool:
        """Set a value, and return whether its entry is durable."""
        self._values[key] = value
        return self.synced > self.raftLastApplied

    @replicated
    def get(self, key: str) -> str | None:
        return self._values.get(key)

    def is_leader(self) -> bool:
        return self._isLeader()


class _SyncedBank(_Bank):
    def _sync(self) -> None:
        journal = self._SyncObj__raftLog
        _, last, _ = journal[-1]
        if last != self.synced:
            journal.flush()
            self.synced = last

    def _SyncObj__sendNextNodeIdx(self, *arguments: Any, **options: Any) -> Any:  # noqa: N802
        self._sync()
        return super()._SyncObj__sendNextNodeIdx(*arguments, **options)

    def _SyncObj__applyLogEntries(self) -> Any:  # noqa: N802
        self._sync()
        return super()._SyncObj__applyLogEntries()


class _Store:
    """The bank's methods as coroutines. The results of one tick reach the event loop together, which is cheapest."""

    def __init__(self, bank: _Bank) -> None:
        self._bank = bank
        self._loop = asyncio.get_running_loop()
        self._results: list[tuple[asyncio.Future[Any], tuple[Any, ...]]] = []
        self.transfer = partial(self._call, bank.transfer)
        self.balance = partial(self._call, bank.balance)
        self.total = partial(self._call, bank.total)
        self.get = partial(self._call, bank.get)
        bank.addOnTickCallback(self._hand_over)

    async def open_accounts(self, _: float) -> Figures:
        await self._call(self._bank.open_accounts)
        return {}

    async def put(self, key: str, value: str) -> None:
        check(await self._call(self._bank.put, key, value), isinstance(self._bank, _SyncedBank))

    async def _call(self, method: Callable[..., None], *arguments: object) -> Any:
        done = self._loop.create_future()
        method(*arguments, callback=lambda *outcome: self._results.append((done, outcome)))
        result, reason = await done
        check(reason, FAIL_REASON.SUCCESS)
        return result

    def _hand_over(self) -> None:
        def deliver() -> None:
            for done, outcome in results:
                done.set_result(outcome)

        if results := self._results:
            self._results = []
            self._loop.call_soon_threadsafe(deliver)


@asynccontextmanager
async def connect(argument: str) -> AsyncGenerator[Workloads, None]:
    async def role(_: float) -> Figures:
        return {"leader": bank.is_leader()}

    async def tune(setting: dict[str, Any], _: float) -> Figures:
        vars(config).update(setting)
        return {}

    place = Place.parse(argument)
    logging.disable()  # under load, it logs as critical that it truncates applied entries
    config = SyncObjConf(
        bindAddress=place.address(),  # by default it accepts pickles on all interfaces
        journalFile=f"{place.folder}/journal",
        fullDumpFile=f"{place.folder}/dump",
        raftMinTimeout=2.0,  # the load of other peers must cause no election
        raftMaxTimeout=3.4,
        logCompactionMinEntries=10_000,  # as in RaftConfig
        connectionRetryTime=0.5,
        appendEntriesUseBatch=False,  # only then does it create the pipe that wakes its thread
    )
    bank = _SyncedBank(place, config) if place.variant == "sync" else _Bank(place, config)
    await tune(_SHIPPED, 0)
    try:
        tunings = {name: partial(tune, setting) for name, setting in _SETTINGS.items()}
        store = _Store(bank)
        commands = {"role": role, "open accounts": store.open_accounts, "audit": partial(audit, store)}
        yield commands | tunings | Callers(store).commands()
    finally:
        bank.destroy_synchronous()


@asynccontextmanager
async def _measure_cluster(kind: str) -> AsyncGenerator[Workloads, None]:
    async def measure_with(setting: str, work: str, seconds: float) -> Figures:
        for node in nodes:
            ask(node, setting)
        await anyio.sleep(_SHIPPED["appendEntriesPeriod"])  # the next heartbeat was planned with the former period
        return await cost_on_node(nodes, work, seconds)

    async def measure(work: str, seconds: float) -> Figures:
        figures = {}
        for setting in PYSYNCOBJ_SETTINGS:  # the page chooses one, when it has all repetitions
            run = await measure_with(setting, work, seconds)
            figures |= {figure_with(setting, name): value for name, value in run.items()}
        if ROWS[work].is_transfer:
            ask(await find_leader(nodes), "audit")
        return figures

    with started(kind) as nodes:
        ask(await find_leader(nodes), "open accounts")
        yield {IDLE: partial(idle_cost, partial(cpu, *nodes))} | {work: partial(measure, work) for work in ROWS}


CLUSTER = SimpleNamespace(connect=_measure_cluster)
