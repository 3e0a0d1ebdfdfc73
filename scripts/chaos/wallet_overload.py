"""Durable wallets at twice their nodes' capacity, which must cost no lease, no election and no operation."""

from __future__ import annotations

from typing import Final

import anyio

from chaos.scenario import Outcome, Trial
from chaos.wallets import Callers, Deployment, run_load
from support.postgres_server import postgres

_COST: Final = 0.03
"""Seconds for which a call holds its node's event loop."""
_TIMEOUT: Final = 2.0
_SECONDS: Final = 30


class DefaultNodes(Deployment):
    """Nodes with the default lease and election timeout."""

    lease = 10
    election = ""

    async def troubles(self) -> tuple[int, int]:
        """Return Raft's term, and the number of leases lost so far."""
        reports = [await self.report(name) for name in self.names]
        term = max(report.raft.term for report in reports if report and report.raft)
        return term, sum(self.log(name).count("lost its lease:") for name in self.names)


async def _overload(trial: Trial, nodes: DefaultNodes) -> Outcome:
    """Add open-loop deposits that compute to the usual payments and reminders."""
    capacity, served, arrivals = len(nodes.names) / _COST, 0, trial.random

    async def surge(callers: Callers) -> None:
        nonlocal served
        before, began, due = await nodes.troubles(), anyio.current_time(), 0.0
        async with anyio.create_task_group() as tasks:
            while (due := due + arrivals.expovariate(2 * capacity)) < _SECONDS:
                if began + due > anyio.current_time():
                    await anyio.sleep_until(began + due)
                tasks.start_soon(callers.deposit_slowly, _COST, _TIMEOUT)
        served = sum(callers.operations[number].outcome == "acknowledged" for number in callers.slow)
        await callers.progress()
        if (after := await nodes.troubles()) != before:
            callers.wrong.append(f"the load cost {after[0] - before[0]} Raft terms and {after[1] - before[1]} leases")

    outcome = await run_load(trial, nodes, wallets=300, pause=0.5, surge=surge)
    return Outcome(f"goodput {served / capacity / (_SECONDS + _TIMEOUT):.0%}, {outcome.done}", outcome.wrong)


async def on_keyspace(trial: Trial) -> Outcome:
    """Three nodes that keep directory and state in their Raft log."""
    return await _overload(trial, DefaultNodes(trial, "abc", "raft"))


async def on_postgres(trial: Trial) -> Outcome:
    """Three nodes with the Raft directory, and state in PostgreSQL."""
    with postgres() as server:
        settings = f'[state]\npostgres = "{server.url("postgres")}"'
        return await _overload(trial, DefaultNodes(trial, "abc", "raft", server, settings))
