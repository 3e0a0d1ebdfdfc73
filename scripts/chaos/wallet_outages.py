"""Durable wallets on replicated PostgreSQL under partial failures, with bounds on the unavailability of each actor."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from decimal import Decimal
from functools import partial
from typing import Final

import anyio
from anyio.to_thread import run_sync

from chaos.scenario import Outcome, Trial, until
from chaos.wallet_app import Wallet
from chaos.wallets import CALL_TIMEOUT, LEASE, OUTAGE, STORE_TIMEOUT, Deployment, run_load
from orbit_net.actors import ClusterClient
from orbit_net.errors import OrbitError
from support.postgres_server import Postgres, replicated
from support.tcp_link import TcpLink, tcp_link

Fault = Callable[[], Awaitable[None]]

_WALLETS: Final = 100
_PROBES: Final = range(_WALLETS, _WALLETS + 24)
"""Wallets outside the load, so that no lock delays them. Each node hosts some."""
_PAUSE: Final = 0.5
"""Seconds between two calls of one probe or caller. The bounds do not hold for nodes that are short of CPU."""

_CONNECTED: Final = "all nodes reach the store"
_CUT_OFF: Final = "one node is cut off from the store"
_BOUNDS: Final = {_CONNECTED: LEASE + 2 * STORE_TIMEOUT + 5, _CUT_OFF: 5 * STORE_TIMEOUT + 10}
"""Seconds for which an actor may be unavailable while the store is healthy: see docs/operations/orbit-node.md."""


class Availability:
    """Saves to some wallets continuously, and measures the longest time without a success in each situation."""

    def __init__(self) -> None:
        self.longest = dict.fromkeys(_BOUNDS, 0.0)
        self._situation: str | None = _CONNECTED
        self._since: dict[int, float] = {}
        """By wallet, the later of its last success and the start of the situation."""
        self._started = dict.fromkeys(_PROBES, 0.0)
        """By wallet, when its last successful call started."""

    def enter(self, situation: str | None) -> None:
        """Start measuring for another situation. None is an unhealthy store, which has no bound."""
        for wallet in self._since:
            self._end_gap(wallet)
        self._situation = situation

    def _end_gap(self, wallet: int) -> None:
        now = anyio.current_time()
        if self._situation is not None:
            self.longest[self._situation] = max(self.longest[self._situation], now - self._since[wallet])
        self._since[wallet] = now

    async def run(self, client: ClusterClient) -> None:
        """Call the wallets until cancelled."""

        async def probe(wallet: int) -> None:
            self._since[wallet] = anyio.current_time()
            while True:
                started = anyio.current_time()
                with suppress(OrbitError):
                    await client.actor(Wallet, wallet, timeout=CALL_TIMEOUT).deposit(0, Decimal(1))
                    self._started[wallet] = started
                    self._end_gap(wallet)
                await anyio.sleep(_PAUSE)

        async with anyio.create_task_group() as tasks:
            for wallet in _PROBES:
                tasks.start_soon(probe, wallet)

    async def wait_available(self) -> None:
        """Wait until a new call of each wallet has succeeded, so that no gap goes unmeasured."""
        now = anyio.current_time()

        async def is_available() -> bool:
            return min(self._started.values()) >= now

        await until(is_available, f"every actor is available while {self._situation}")

    def violations(self) -> list[str]:
        """Describe each bound that was exceeded."""
        return [
            f"an actor was unavailable for {self.longest[situation]:.1f} s while {situation}; the bound is {bound:g} s"
            for situation, bound in _BOUNDS.items()
            if self.longest[situation] > bound
        ]


class Outages:
    """The faults of three nodes, of which one reaches the primary and the standby through ``links``."""

    def __init__(self, trial: Trial, primary: Postgres, standby: Postgres, links: Sequence[TcpLink]) -> None:
        def settings(first: int, second: int) -> str:
            return f'[state]\npostgres = "{standby.url("postgres", host=f"127.0.0.1:{first},127.0.0.1", port=second)}"'

        self.random = trial.random
        self._trial = trial
        self._primary, self._standby, self._links = primary, standby, links
        self._availability = Availability()
        self._nodes = Deployment(trial, "abc", "raft", standby, settings(primary.port, standby.port))
        self._victim = self.random.choice(self._nodes.names)
        self._nodes.configure_store(self._victim, settings(*(link.port for link in links)))
        self._situation = _CONNECTED
        self._history: list[str] = []

    async def run(self, faults: Sequence[Fault]) -> Outcome:
        """Run the load under faults, which must include :meth:`fail_over`."""
        nodes, availability = self._nodes, self._availability
        try:
            outcome = await run_load(self._trial, nodes, faults, _WALLETS, availability.run, _PAUSE)
        except Exception:
            print(f"    after: {', '.join(self._history)}", flush=True)
            raise
        wrong = [*outcome.wrong, *availability.violations()]
        wrong += [
            f"node {name} gave up its actors, although it never lost the store alone"
            for name in nodes.names
            if name != self._victim and "leaves the actors" in nodes.log(name)
        ]
        longest = " and ".join(f"{seconds:.1f} s" for seconds in availability.longest.values())
        return Outcome(f"{', '.join(self._history)}: {outcome.done}, unavailable for at most {longest}", wrong)

    @asynccontextmanager
    async def _without_standby(self, *, restart_primary: bool) -> AsyncIterator[None]:
        """Stop the standby, which leaves saves in doubt. The block must make the store healthy again."""
        self._availability.enter(None)
        self._history.append("standby stops")
        await run_sync(self._standby.kill)
        await anyio.sleep(OUTAGE)
        if restart_primary:  # which makes the unconfirmed commits visible to the callers' retries
            self._history.append("primary restarts")
            await run_sync(self._primary.kill)
            await run_sync(self._primary.start)
            await anyio.sleep(OUTAGE)
        yield
        self._availability.enter(self._situation)
        await self._availability.wait_available()

    async def standby_outage(self) -> None:
        """Stop the standby, perhaps restart the primary, and start the standby again."""
        async with self._without_standby(restart_primary=self.random.random() < 0.5):
            self._history.append("standby returns")
            await run_sync(self._standby.start)
            await run_sync(self._primary.wait_for, "SELECT sync_state FROM pg_stat_replication", "sync")

    async def fail_over(self) -> None:
        """Stop the standby, restart the primary, lose it, and promote the standby, which lacks its last commits."""
        async with self._without_standby(restart_primary=True):
            self._history.append("standby is promoted")
            await run_sync(self._primary.kill)
            await run_sync(self._standby.start)
            await run_sync(self._standby.promote)

    async def rolling_restart(self) -> None:
        """Restart the nodes, each as soon as the previous one is ready. One that is cut off would never be."""
        names = [name for name in self._nodes.names if name != self._victim or self._situation == _CONNECTED]
        self.random.shuffle(names)
        for name in names:
            self._history.append(f"{name} restarts")
            await self._nodes.stop(name)
            self._nodes.start(name, loop=self._trial.backend)
            await self._nodes.wait(name)
        await self._availability.wait_available()

    async def cut_off(self, meanwhile: Fault | None = None) -> None:
        """Take the database from one node, until another fault is over and all actors are available without it."""
        is_silent = self.random.random() < 0.5
        self._history.append(f"{self._victim} is {'black-holed' if is_silent else 'refused'}")
        self._situation = _CUT_OFF
        self._availability.enter(_CUT_OFF)
        for link in self._links:
            await (link.silence() if is_silent else link.refuse())
        if meanwhile is not None:
            await meanwhile()
        await self._availability.wait_available()
        self._history.append(f"{self._victim} is reconnected")
        for link in self._links:
            await link.restore()
        self._situation = _CONNECTED
        self._availability.enter(_CONNECTED)
        await self._nodes.wait(self._victim)


@asynccontextmanager
async def _outages(trial: Trial) -> AsyncIterator[Outages]:
    with replicated() as (primary, standby):
        async with tcp_link(primary.port) as first, tcp_link(standby.port) as second:
            yield Outages(trial, primary, standby, (first, second))


async def each_once(trial: Trial) -> Outcome:
    """A failover, a node without the database and a rolling restart, in random order."""
    async with _outages(trial) as outages:
        return await outages.run(
            outages.random.sample([outages.fail_over, outages.cut_off, outages.rolling_restart], 3)
        )


async def overlapping(trial: Trial) -> Outcome:
    """Standby outages, a failover and rolling restarts in random order, two of them while a node has no database."""
    async with _outages(trial) as outages:
        draw = outages.random
        faults: list[Fault] = [outages.standby_outage, outages.standby_outage, outages.fail_over]
        for _ in range(2):
            faults.insert(draw.randint(0, len(faults)), outages.rolling_restart)
        for index in draw.sample(range(len(faults)), 2):
            faults[index] = partial(outages.cut_off, faults[index])
        return await outages.run(faults)
