"""The steps of the demo. Each prints its description, runs, and reports its results."""

from __future__ import annotations

from pathlib import Path
from typing import Final

import anyio

from orbit_net.actors import connect

from .bank import INITIAL
from .checks import check
from .nodes import LOOPS, Nodes
from .reporter import Reporter
from .workload import ACCOUNTS, CLIENTS, Payment, Workload, balances, rejection_of, send

_PROGRESS: Final = 300
"""Payments that must be acknowledged in each state of the group."""


class Scenario:
    """A lost disk and a rolling restart under load. ``picture`` is the path for a screenshot of the failover."""

    def __init__(self, nodes: Nodes, workload: Workload, reporter: Reporter, picture: Path | None = None) -> None:
        self._nodes = nodes
        self._workload = workload
        self._reporter = reporter
        self._picture = picture

    async def run(self) -> None:
        """Run all steps. Raises :class:`DemoError` if one fails."""
        await self._pay_once()
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._workload.run)
            await self._start_load()
            killed = await self._destroy_leader()
            await self._restart_empty(killed)
            await self._rolling_restart()
            self._workload.stop()
        await self._audit()

    async def _pay_once(self) -> None:
        await self._reporter.start_step(
            "Send one payment three times",
            f"Ann and Ben have {INITIAL:,} each. She pays him 30, and sends that request to each node with the same "
            "idempotency key. Then she tries to pay more than she has. A transaction changes both accounts or neither.",
        )
        payment = Payment("first", "ann", "ben", 30)
        for target in self._nodes.targets.values():
            async with connect(target) as bank:
                await send(bank, payment)
        self._workload.acknowledged.append(payment)
        async with connect(self._nodes.targets["a"]) as bank:
            rejection = await rejection_of(bank, Payment("overdraft", "ann", "ben", INITIAL))
            found = await balances(bank)
        check(rejection == "insufficient funds", f"expected insufficient funds, got {rejection or 'success'}")
        expected = {"ann": INITIAL - 30, "ben": INITIAL + 30}
        check(found == expected, f"expected the balances {expected}, got {found}")
        self._reporter.result(f"Ann has {found['ann']:,} and Ben {found['ben']:,}; the second payment was rejected")

    async def _start_load(self) -> None:
        await self._reporter.start_step(
            "Start the load",
            f"{CLIENTS} clients send payments between {len(ACCOUNTS)} accounts until the demo ends. They share one "
            "invocation stream to each node, and repeat a call if its stream breaks. They also send one in ten twice.",
        )
        await self._workload.wait_for_progress(_PROGRESS)
        self._reporter.result(f"acknowledged payments: {len(self._workload.acknowledged):,}")
        await self._reporter.show_nodes()

    async def _destroy_leader(self) -> str:
        """Kill the leader and delete its folder. Return its name once the payments continue without it."""
        workload, nodes, reporter = self._workload, self._nodes, self._reporter
        leader = await nodes.leader()
        await reporter.start_step(
            "Kill the leader, and destroy its disk",
            f"Node {leader} gets SIGKILL, and its data folder is deleted. The other two elect a new leader. "
            "The payments wait until then.",
        )
        workload.max_latency = 0.0
        nodes.kill(leader)
        started = anyio.current_time()
        nodes.destroy_disk(leader)
        successor = await nodes.leader(other_than=leader)
        reporter.result(f"{successor} is the leader after {anyio.current_time() - started:.1f} s")
        await workload.wait_for_progress(_PROGRESS)
        reporter.result(f"the payments continue on two nodes; failed: 0, maximum latency: {workload.max_latency:.1f} s")
        await reporter.show_nodes()
        if self._picture is not None:
            reporter.save_screenshot(self._picture)
        return leader

    async def _restart_empty(self, name: str) -> None:
        await self._reporter.start_step(
            "Restart that node with an empty disk",
            f"Node {name} starts with the same command. It copies the state from the leader, and votes only once it "
            "has that. No operator has to step in.",
        )
        started = anyio.current_time()
        self._nodes.start(name)
        await self._nodes.wait_ready(name)
        self._reporter.result(f"{name} has caught up and is ready after {anyio.current_time() - started:.1f} s")
        await self._workload.wait_for_progress(_PROGRESS)

    async def _rolling_restart(self) -> None:
        workload, nodes = self._workload, self._nodes
        await self._reporter.start_step(
            "Rolling restart",
            "As in an upgrade, one node at a time gets SIGTERM, hands over if it is the leader, "
            "finishes its open calls and restarts from its disk.",
        )
        before, workload.max_latency = len(workload.acknowledged), 0.0
        for name in LOOPS:
            started = anyio.current_time()
            await nodes.drain(name)
            drain_time = anyio.current_time() - started
            nodes.start(name)
            await nodes.wait_ready(name)
            self._reporter.result(
                f"{name} drained in {drain_time:.1f} s, and is ready again after {anyio.current_time() - started:.1f} s"
            )
        await workload.wait_for_progress(_PROGRESS)
        self._reporter.result(
            f"payments in this step: {len(workload.acknowledged) - before:,}, failed: 0, "
            f"maximum latency: {workload.max_latency:.1f} s"
        )

    async def _audit(self) -> None:
        workload = self._workload
        await self._reporter.start_step(
            "Audit",
            f"The clients have {len(workload.acknowledged):,} acknowledged payments, and have sent "
            f"{workload.repeated:,} of them twice on purpose. Each node's own replica must match that record.",
        )
        for name, target in self._nodes.targets.items():
            async with connect(target) as bank:
                await workload.audit(name, bank)
            self._reporter.result(f"{name} has each payment exactly once, and every balance is correct")
