"""Chaos scenarios for transactions: corrupt logs, clock jumps and contention."""

from __future__ import annotations

import signal
import time
from collections import Counter
from pathlib import Path
from typing import Any, Final

import anyio
from clusters.transactions.bank import INITIAL
from clusters.transactions.cluster import Cluster
from clusters.transactions.killing import compare, settle

from chaos.damage import flip, misread, started
from chaos.scenario import Outcome, Trial, until
from orbit_net.errors import RpcError
from orbit_net.transactions import DiskLog, DiskVoteLog

_CLOCK: Final = str(Path(__file__).with_name("year_ahead.py"))
_CLIENTS: Final = 64


class WrongClocks(Cluster):
    """Nodes whose clocks can be set."""

    def command(self, name: str) -> list[str]:
        python, *script = super().command(name)
        return [python, _CLOCK, *script]


async def flipped_transaction_log(trial: Trial) -> Outcome:
    """Corrupt a decision or vote log: the node must refuse to start, and money must be conserved."""
    times, chance, told = 100, trial.random, dict[str, str]()
    async with Cluster(3, trial.directory, trial.backend, accounts=6) as cluster:
        async with anyio.create_task_group() as tasks:
            for number in range(8):
                tasks.start_soon(_transfer, cluster, trial, number, told)

            async def enough() -> bool:
                return sum(state.startswith("COMMIT") for state in told.values()) >= 300

            await until(enough, "300 transfers were committed")
            for name in cluster.hosts:  # amid what they do
                cluster.kill(name)
            tasks.cancel_scope.cancel()
        wrong = []
        for log, load in (("decisions", _decisions), ("votes", _votes)):
            folder = trial.directory / "a" / log
            wrong += await anyio.to_thread.run_sync(misread, folder, load, times, chance)
            flip_back = flip(folder, chance, "log-*")
            wrong += await started(cluster.command("a"), "older copy")
            flip_back()
        for name in cluster.hosts:
            cluster.start(name)
        for name in cluster.hosts:
            await cluster.wait_started(name)
        await settle(cluster)
        wrong += await compare(cluster, told)
    return Outcome(f"{2 * times + 2} flipped bits in the logs of a coordinator and its participants", wrong)


async def _transfer(cluster: Cluster, trial: Trial, number: int, told: dict[str, str]) -> None:
    chance = trial.random
    places = [(name, place) for name in cluster.hosts for place in range(cluster.accounts)]
    count = 0
    while True:
        count += 1
        transfer = f"{number}.{count}"
        source, target = chance.sample(places, 2)
        told[transfer] = "unknown"
        try:
            moves = [(source, -1), (target, 1)]
            told[transfer] = await cluster.stubs[chance.choice("abc")].transfer(transfer, moves, timeout=10.0)
        except RpcError:
            await anyio.sleep(0.05)


def _decisions(directory: Path) -> Any:
    return _loaded(DiskLog(directory))


def _votes(directory: Path) -> Any:
    return _loaded(DiskVoteLog(directory))


def _loaded(log: DiskLog | DiskVoteLog) -> Any:
    try:
        return log.load()
    finally:
        log.close()


async def clock_set(trial: Trial) -> Outcome:
    """The clock of a coordinator is a year ahead for three transactions, and right again."""
    ends: Counter[str] = Counter()
    async with WrongClocks(3, trial.directory, trial.backend, accounts=6) as cluster:
        coordinator = cluster.stubs["a"].with_options(wait_for_ready=True)

        async def transfer(times: int) -> None:
            for _ in range(times):
                number = ends.total()
                moves = [(("b", number % 6), -1), (("c", number % 6), 1)]
                ends[await coordinator.transfer(str(number), moves, timeout=30.0)] += 1

        cluster.processes.signal("a", signal.SIGUSR1)
        await transfer(3)
        cluster.processes.signal("a", signal.SIGUSR2)
        await transfer(20)
        cluster.kill("a")
        cluster.start("a")
        await cluster.wait_started("a")
        await transfer(20)
    wrong = [f"{count} transfers ended in {end}" for end, count in ends.items() if not end.startswith("COMMIT")]
    return Outcome(f"a clock a year ahead for 3 transactions; 40 after it, {ends['ABORTED']} refused", wrong)


async def contention(trial: Trial) -> Outcome:
    """64 clients move money between 4 accounts on three nodes."""
    served, given_up, most = [0] * _CLIENTS, 0, 0
    places = [("a", 0), ("a", 1), ("b", 0), ("c", 0)]
    async with Cluster(3, trial.directory, trial.backend, accounts=2) as cluster:

        async def client(number: int) -> None:
            nonlocal given_up, most
            chance, stub, count = trial.random, cluster.stubs["abc"[number % 3]], 0
            chance.seed(f"{trial.seed}.{number}")
            while True:
                count += 1
                source, target = chance.sample(places, 2)
                attempts = await stub.insist(f"{number}.{count}", [(source, -1), (target, 1)], timeout=120.0)
                most = max(most, attempts)
                served[number] += attempts > 0
                given_up += not attempts

        began = time.monotonic()

        async def all_served() -> bool:
            return min(served) >= 3 and time.monotonic() - began >= 6

        async with anyio.create_task_group() as tasks:
            for number in range(_CLIENTS):
                tasks.start_soon(client, number)
            await until(all_served, f"each client was served three times, but {min(served)} at least")
            rate = sum(served) / (time.monotonic() - began)
            tasks.cancel_scope.cancel()
        await settle(cluster)
        states = [state for stub in cluster.stubs.values() for state in (await stub.states(timeout=10.0)).values()]
    wrong = [f"{given_up} transfers were abandoned"] if given_up else []
    total, expected = sum(state["balance"] for state in states), INITIAL * len(states)
    if total != expected:
        wrong.append(f"the total balance is {total}, expected {expected}")
    done = f"{_CLIENTS} clients on {len(places)} accounts: {rate:.0f} commits a second, {min(served)} at least for each"
    return Outcome(f"{done}, {most} attempts at most", wrong)
