"""Durable wallets on each state store, under kills, pauses, store outages and restarts of everything."""

from __future__ import annotations

import logging
import random
import shutil
import sqlite3
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import closing
from decimal import Decimal
from functools import partial
from typing import Any, Final

import anyio
from administration.cluster import Cluster

from chaos import wallet_app
from chaos.scenario import HANG, Outcome, Trial, until
from chaos.wallet_app import INSUFFICIENT, Purse, Wallet
from chaos.wallet_ledger import Operation, discrepancies, pending_reminders
from orbit_net.actors import ClusterClient, connect
from orbit_net.errors import InvocationFailed, OrbitError, Overloaded, SaveFailed, TransactionAborted
from support.etcd_server import etcd
from support.postgres_server import postgres, replicated

WALLETS: Final = 1_000
_HOT: Final = 8
"""A third of the operations use only this many wallets, so that transactions conflict and form cycles."""
_CALLERS: Final = 48
LEASE: Final = 3
STORE_TIMEOUT: Final = 1.5
OUTAGE: Final = 3.5
"""Seconds of a pause or an outage: more than the lease and the store's timeout."""
CALL_TIMEOUT: Final = 3.0
_MAX_DELAY: Final = 6.0
"""Seconds until a reminder is due, so that many become due while nothing runs."""
_PROGRESS: Final = 150
"""Operations that must be acknowledged after each fault."""
UNCHANGED: Final = (InvocationFailed, TransactionAborted, Overloaded, SaveFailed)
"""The errors that are documented to mean that nothing has changed."""


class Callers:
    """Calls wallets with idempotency keys, and keeps the ledger."""

    patience = HANG
    """Seconds for which an operation is retried."""
    retry_pause = 0.1

    def __init__(self, client: ClusterClient, numbers: random.Random, wallets: int) -> None:
        self.wallets = wallets
        self.operations: list[Operation] = []
        self.acknowledged = self.retries = 0
        self.wrong: list[str] = []
        self.stopping = False
        self.slow: dict[int, tuple[float, float]] = {}
        """The duration and timeout of the operations that compute."""
        self._client = client
        self._random = numbers

    async def open_wallet(self, wallet: int) -> None:
        """Make the first deposit."""
        await self._perform(self._record("deposit", wallet, Decimal(100)), retry=True)

    async def run(self, pause: float) -> None:
        """Perform random operations until :attr:`stopping`. A fifth are not retried, to check what errors report."""
        draw = self._random
        while not self.stopping:
            wallet, to = draw.sample(range(draw.choice([_HOT, self.wallets, self.wallets])), 2)
            method = draw.choice(["deposit", "pay", "pay", "schedule"])
            amount = Decimal(draw.randrange(1, 2_000 if method == "deposit" else 12_000)) / 100
            operation = self._record(method, wallet, amount, to, draw.uniform(0, _MAX_DELAY))
            await self._perform(operation, retry=draw.random() < 0.8)
            await anyio.sleep(pause)

    async def deposit_slowly(self, seconds: float, timeout: float) -> None:
        """Make one attempt at a deposit that computes for ``seconds``."""
        operation = self._record("deposit", self._random.randrange(self.wallets), Decimal(1))
        self.slow[operation.number] = seconds, timeout
        await self._perform(operation, retry=False)

    def _record(self, *fields: Any) -> Operation:
        self.operations.append(Operation(len(self.operations), *fields))
        return self.operations[-1]

    async def _call(self, operation: Operation) -> int:
        number, to, amount = operation.number, operation.to, operation.amount
        seconds, timeout = self.slow.get(number, (0.0, CALL_TIMEOUT))
        wallet = self._client.actor(Wallet, operation.wallet, timeout=timeout, idempotency_key=str(number))
        if seconds:
            return await wallet.deposit_slowly(number, amount, seconds)
        if operation.method == "deposit":
            return await wallet.deposit(number, amount)
        if operation.method == "pay":
            return await wallet.pay(number, to, amount)
        return await wallet.schedule(number, to, amount, operation.delay)

    async def _perform(self, operation: Operation, *, retry: bool) -> None:
        try:
            operation.index = await (self._retried(self._call, operation) if retry else self._call(operation))
        except OrbitError as error:
            if retry and INSUFFICIENT not in str(error):
                raise
            if isinstance(error, UNCHANGED):
                operation.outcome = "rejected"
        else:
            operation.outcome = "acknowledged"
            self.acknowledged += 1

    async def _retried(self, call: Callable[..., Awaitable[Any]], *arguments: Any) -> Any:
        """Repeat a call until the method itself returns or raises."""
        deadline = anyio.current_time() + self.patience
        while True:
            try:
                return await call(*arguments)
            except OrbitError as error:
                if INSUFFICIENT in str(error) or anyio.current_time() > deadline:
                    raise
            self.retries += 1
            await anyio.sleep(self.retry_pause)

    async def repeat(self, operation: Operation) -> None:
        """Call an acknowledged operation again, which must only return its first result."""
        if (index := await self._retried(self._call, operation)) != operation.index:
            self.wrong.append(f"{operation} returned {index} when it was repeated")

    async def read(self, wallets: Iterable[int]) -> dict[int, Purse]:
        """Return the state of some wallets."""
        purses = {}

        async def read_one(wallet: int) -> None:
            purses[wallet] = await self._retried(self._client.actor(Wallet, wallet, timeout=CALL_TIMEOUT).read)

        await _for_each(read_one, wallets)
        return purses

    async def progress(self) -> None:
        """Wait until more operations are acknowledged."""
        goal = self.acknowledged + _PROGRESS

        async def reached() -> bool:
            return self.acknowledged >= goal

        await until(reached, "the wallets work")


async def _for_each(action: Callable[[Any], Awaitable[None]], items: Iterable[Any]) -> None:
    remaining = iter(items)

    async def work() -> None:
        for item in remaining:
            await action(item)

    async with anyio.create_task_group() as tasks:
        for _ in range(_CALLERS):
            tasks.start_soon(work)


class Deployment(Cluster):
    """Nodes on one event loop, and the ``server`` of their store if it is a process of its own."""

    lease = LEASE

    def __init__(self, trial: Trial, names: str, directory: str, server: Any = None, settings: str = "[state]") -> None:
        super().__init__(trial.directory, directory, application="wallet_app:Wallet", lease=self.lease)
        self.names = names
        self._loop = trial.backend
        self._random = trial.random
        self._server = server
        shutil.copy(wallet_app.__file__, self.folder)
        self.configure_store(names, settings)

    def configure_store(self, names: str, settings: str) -> None:
        """Write the configuration of some nodes. ``settings`` ends in the section ``[state]``."""
        self.configure(names, self.names, extra=f"{settings}\ntimeout = {STORE_TIMEOUT}\n")

    async def launch(self, names: Iterable[str]) -> None:
        """Start nodes, and wait until all are ready."""
        self.start(names, loop=self._loop)
        await self.wait(self.names)

    async def _victim(self) -> str:
        """Return Raft's leader if there is one, else any node."""
        report = await self.report(self.names[0])
        return (report and report.raft and report.raft.leader) or self._random.choice(self.names)

    async def kill_node(self) -> None:
        """Kill a node, and start it again."""
        self.kill(victim := await self._victim())
        await self.launch(victim)

    async def pause_node(self) -> None:
        """Suspend a node for longer than its lease."""
        with self.paused(await self._victim()):
            await anyio.sleep(OUTAGE + 1)  # etcd checks for expired leases twice a second

    async def store_outage(self) -> None:
        """Crash the store's server, take the key space's majority away, or lock the SQLite file."""
        if self._server is not None:
            await anyio.to_thread.run_sync(self._server.kill)
            await anyio.sleep(OUTAGE)
            await anyio.to_thread.run_sync(self._server.start)
        elif self.directory == "raft":
            self.kill(majority := self._random.sample(self.names, 2))
            await anyio.sleep(STORE_TIMEOUT)
            await self.launch(majority)
        else:
            with closing(sqlite3.connect(self.folder / "a" / "state.db", isolation_level=None)) as database:
                # Polling for the lock with SQLite's backoff would rarely find it free.
                database.execute("PRAGMA busy_timeout = 0")
                await until(lambda: _lock(database), "state.db is locked")
                await anyio.sleep(OUTAGE)

    async def restart_everything(self) -> None:
        """Kill all nodes and the store, and start them again concurrently."""
        self.kill(self.names)
        if self._server is not None:
            await anyio.to_thread.run_sync(self._server.kill)
        self.start(self.names, loop=self._loop)
        if self._server is not None:
            await anyio.to_thread.run_sync(self._server.start)
        await self.wait(self.names)


async def _lock(database: sqlite3.Connection) -> bool:
    try:
        database.execute("BEGIN IMMEDIATE")
    except sqlite3.OperationalError:
        return False
    return True


async def run_load(
    trial: Trial,
    nodes: Deployment,
    only: Sequence[Callable[[], Awaitable[None]]] = (),
    wallets: int = WALLETS,
    probe: Callable[[ClusterClient], Awaitable[None]] | None = None,
    pause: float = 0.0,
    surge: Callable[[Callers], Awaitable[None]] | None = None,
) -> Outcome:
    """Run the load under the usual faults, or ``only`` these in order, and compare the wallets with the ledger.

    ``probe`` runs during the faults, and is then cancelled. Each caller waits ``pause`` seconds between operations.
    ``surge`` adds load, and replaces the faults.
    """
    logging.getLogger("orbit_net").setLevel(logging.ERROR)  # the client warns of each lost node
    draw = trial.random
    usual = [nodes.kill_node, nodes.pause_node, nodes.store_outage]
    draw.shuffle(usual)
    with nodes:
        await nodes.launch(nodes.names)
        async with connect([nodes.address(name) for name in nodes.names]) as client:
            callers = Callers(client, draw, wallets)
            await _for_each(callers.open_wallet, range(wallets))
            async with anyio.create_task_group() as tasks:
                for _ in range(_CALLERS):
                    tasks.start_soon(callers.run, pause)
                async with anyio.create_task_group() as probing:
                    if probe is not None:
                        probing.start_soon(probe, client)
                    for fault in [partial(surge, callers)] if surge else only or usual:
                        await callers.progress()
                        await fault()
                    await callers.progress()
                    probing.cancel_scope.cancel()
                # No operation starts after this, so what is read below comes from the store, and the reminders that
                # are pending have to activate their wallets.
                callers.stopping = True
                await nodes.restart_everything()
            return await audit(callers, nodes, draw)


async def audit(callers: Callers, nodes: Deployment, draw: random.Random) -> Outcome:
    """Repeat some acknowledged operations, and compare the wallets with the ledger. The callers must have stopped."""
    acknowledged = [one for one in callers.operations if one.outcome == "acknowledged"]
    await _for_each(callers.repeat, draw.sample(acknowledged, min(100, len(acknowledged))))
    purses = await _read_at_rest(callers)
    wrong = [*callers.wrong, *discrepancies(callers.operations, purses)]
    wrong += [f"node {name} logged a traceback" for name in nodes.names if "Traceback" in nodes.log(name)]
    outcomes = Counter(one.outcome for one in callers.operations)
    reminders = sum(entry.kind == "scheduled" for purse in purses.values() for entry in purse.entries)
    done = ", ".join(f"{outcomes[name]:,} {name}" for name in ("acknowledged", "rejected", "unknown"))
    return Outcome(f"{done}, {callers.retries:,} retries, {reminders:,} reminders", wrong)


async def _read_at_rest(callers: Callers) -> dict[int, Purse]:
    """Return all wallets, after their reminders have fired or have had ample time to."""
    waiting = {one.wallet for one in callers.operations if one.method == "schedule"}
    deadline = anyio.current_time() + HANG
    while waiting and anyio.current_time() < deadline:
        waiting = {wallet for wallet, purse in (await callers.read(waiting)).items() if pending_reminders(purse)}
        await anyio.sleep(0.2)
    return await callers.read(range(callers.wallets))


async def on_sqlite(trial: Trial) -> Outcome:
    """One node with the default store."""
    return await run_load(trial, Deployment(trial, "a", "static"))


async def on_keyspace(trial: Trial) -> Outcome:
    """Three nodes that keep directory and state in their Raft log."""
    return await run_load(trial, Deployment(trial, "abc", "raft"))


async def on_etcd(trial: Trial) -> Outcome:
    """Three nodes that keep directory and state in an etcd."""
    async with etcd() as [server]:
        return await run_load(
            trial, Deployment(trial, "abc", "etcd", server, f'endpoints = ["{server.endpoint}"]\n[state]')
        )


async def on_postgres(trial: Trial) -> Outcome:
    """Three nodes with the Raft directory, and state in PostgreSQL."""
    with postgres() as server:
        settings = f'[state]\npostgres = "{server.url("postgres")}"'
        return await run_load(trial, Deployment(trial, "abc", "raft", server, settings))


async def on_postgres_failover(trial: Trial) -> Outcome:
    """Three nodes whose PostgreSQL primary is killed, after which its synchronous standby is promoted."""
    with replicated() as (primary, standby):

        async def fail_over() -> None:
            await anyio.to_thread.run_sync(primary.kill)
            await anyio.to_thread.run_sync(standby.promote)

        url = standby.url("postgres", host=f"127.0.0.1:{primary.port},127.0.0.1")
        return await run_load(
            trial, Deployment(trial, "abc", "raft", standby, f'[state]\npostgres = "{url}"'), [fail_over], wallets=100
        )
