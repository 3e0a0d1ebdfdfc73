"""Crash test: kill nodes at critical points of two-phase commit, and check atomicity and durability."""

from __future__ import annotations

import random
import time
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import anyio

from clusters.transactions.bank import INITIAL
from clusters.transactions.cluster import Cluster
from clusters.transactions.crashing_logs import MOMENTS
from orbit_net.errors import RpcError

_SETTLE = 60.0
"""Seconds within which all transactions must finish after the last kill."""


@dataclass(frozen=True)
class Outcome:
    """The result of a run. ``wrong`` lists invariant violations."""

    kills: dict[str, int]
    committed: int
    aborted: int
    unknown: int
    settled: float
    wrong: list[str]

    def __str__(self) -> str:
        kills = ", ".join(f"{number} {moment}" for moment, number in self.kills.items())
        return (
            f"{sum(self.kills.values())} nodes killed ({kills}); {self.committed:,} transfers committed, "
            f"{self.aborted:,} aborted, {self.unknown} with unknown outcome; "
            f"settled {self.settled:.1f} s after the last; {len(self.wrong)} violations"
        )


async def kill_nodes(directory: Path, backend: str, times: int, *, clients: int = 4, seed: int = 1) -> Outcome:
    """Run three nodes on ``backend``, kill one ``times`` times and start it again."""
    chance = random.Random(seed)
    told: dict[str, str] = {}
    kills = dict.fromkeys(MOMENTS, 0)
    async with Cluster(3, directory, backend, accounts=6) as cluster:
        names = list(cluster.hosts)

        async def client(number: int) -> None:
            count = 0
            while True:
                count += 1
                transfer = f"{number}.{count}"
                source, target = chance.sample([(name, place) for name in names for place in range(6)], 2)
                amount = chance.randrange(1, 50)
                told[transfer] = "unknown"
                try:
                    moves = [(source, -amount), (target, amount)]
                    told[transfer] = await cluster.stubs[chance.choice(names)].transfer(transfer, moves, timeout=10.0)
                except RpcError:
                    await anyio.sleep(0.01)  # that node is down: the others go on

        async def progress(more: int) -> None:
            wanted = committed() + more
            with anyio.fail_after(30):
                while committed() < wanted:
                    await anyio.sleep(0.01)  # the clients are tasks beside; a condition each would say less

        def committed() -> int:
            return sum(state.startswith("COMMIT") for state in told.values())

        async with anyio.create_task_group() as tasks:
            for number in range(clients):
                tasks.start_soon(client, number)
            for number in range(times):
                await progress(20)
                moment = MOMENTS[number % len(MOMENTS)]
                await _kill(cluster, chance.choice(names), moment)
                kills[moment] += 1
            tasks.cancel_scope.cancel()
        settled = await settle(cluster)
        wrong = await compare(cluster, told)
    count = [sum(state.startswith(start) for state in told.values()) for start in ("COMMIT", "ABORT", "unknown")]
    return Outcome(kills, *count, settled, wrong)


async def _kill(cluster: Cluster, name: str, moment: str) -> None:
    with anyio.fail_after(30):
        with suppress(RpcError):  # it may die before it has answered
            await cluster.stubs[name].with_options(wait_for_ready=True).arm(moment, timeout=10.0)
        await cluster.wait_died(name)
    cluster.start(name)
    await cluster.wait_started(name)


async def settle(cluster: Cluster) -> float:
    """Wait until no transaction is active or in doubt; return the elapsed seconds."""
    began = time.monotonic()
    with anyio.fail_after(_SETTLE):
        for stub in cluster.stubs.values():
            while await stub.with_options(wait_for_ready=True).open(timeout=10.0):
                await anyio.sleep(0.02)  # other processes: asking is the only way to know
    return time.monotonic() - began


async def compare(cluster: Cluster, told: dict[str, str]) -> list[str]:
    """Compare the outcomes that clients received with the accounts' histories."""
    states = {}
    for stub in cluster.stubs.values():
        states |= await stub.states(timeout=10.0)
    found: dict[str, int] = {}
    for state in states.values():
        for transfer in state["transfers"]:
            found[transfer] = found.get(transfer, 0) + 1
    wrong = [f"{transfer} is on {number} accounts, not 2" for transfer, number in found.items() if number != 2]
    wrong += [
        f"{transfer} was {state} but is missing" for transfer, state in told.items() if _lost(transfer, state, found)
    ]
    wrong += [f"{transfer} was aborted but applied" for transfer in found if told[transfer] == "ABORTED"]
    total, expected = sum(state["balance"] for state in states.values()), INITIAL * len(states)
    return wrong if total == expected else [*wrong, f"the total balance is {total}, expected {expected}"]


def _lost(transfer: str, state: str, found: dict[str, int]) -> bool:
    return state.startswith("COMMIT") and transfer not in found
