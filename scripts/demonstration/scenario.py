"""The steps of the demo. Each prints its description, runs, and reports its results."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection
from pathlib import Path

import anyio

from .checks import DemoError, check, waiting_for
from .nodes import LOOPS, Nodes
from .reporter import Reporter
from .shop import INITIAL
from .workload import CARTS, Workload


class Scenario:
    """Failover and a rolling restart under load. ``picture`` is the path for a screenshot of the failover."""

    def __init__(self, nodes: Nodes, workload: Workload, reporter: Reporter, picture: Path | None = None) -> None:
        self._nodes = nodes
        self._workload = workload
        self._reporter = reporter
        self._picture = picture

    async def run(self) -> None:
        """Run all steps. Raises :class:`DemoError` if one fails."""
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._workload.fill_carts)
            await self._start_load()
            await self._run_transaction()
            for _ in range(2):
                tasks.start_soon(self._workload.pay)
            killed = await self._kill_leader()
            await self._restart_node(killed)
            await self._rolling_restart()
            self._workload.stop()
        await self._verify_state()

    async def _start_load(self) -> None:
        workload = self._workload
        await self._reporter.start_step(
            "Start the load",
            f"{CARTS} clients add items to {CARTS} shopping carts until the demo ends. Each cart is a durable actor: "
            "it is hosted on one node, can be called through any node, and saves its state before it responds.",
        )
        with waiting_for("a response from each cart"):
            while len(workload.hosts) < CARTS:
                await anyio.sleep(0.05)
        self._reporter.result(f"cart placement: {_format_placement(workload.hosts.values())}")
        await self._reporter.show_nodes()

    async def _run_transaction(self) -> None:
        workload = self._workload
        hosts = {name: host for name, (_, host) in (await workload.accounts()).items()}
        payer = "ann"
        payee = next((name for name, host in hosts.items() if host != hosts[payer]), "ben")
        await self._reporter.start_step(
            "Run a transaction",
            f"Ann pays {payee.title()} 30. Their accounts are actors too, on nodes {hosts[payer]} and "
            f"{hosts[payee]}. A transaction changes both or neither. Then she tries to pay 1,000, "
            "which exceeds her balance.",
        )
        rejection = await workload.transfer(payer, payee, 30)
        check(not rejection, f"the payment was rejected: {rejection}")
        rejection = await workload.transfer(payer, payee, 1_000)
        check("insufficient funds" in rejection, f"expected insufficient funds, got {rejection or 'success'}")
        accounts = await workload.accounts()
        found = [accounts[name][0] for name in (payer, payee)]
        check(found == [INITIAL - 30, INITIAL + 30], f"expected balances of 70 and 130, got {found}")
        self._reporter.result(
            f"Ann has 70 and {payee.title()} 130; the second payment was rejected and changed nothing"
        )

    async def _kill_leader(self) -> str:
        """Kill the leader, and return its name once its actors have failed over."""
        workload, nodes, reporter = self._workload, self._nodes, self._reporter
        leader = await nodes.leader()
        await reporter.start_step(
            "Kill the leader",
            f"Node {leader} gets SIGKILL, and the other two elect a new leader. When its 5-second lease expires, "
            "its actors fail over to them. Calls to those actors are retried until then.",
        )
        orphans = {cart for cart, host in workload.hosts.items() if host == leader}
        nodes.kill(leader)
        started = anyio.current_time()
        successor = await nodes.leader(other_than=leader)
        reporter.result(f"{successor} is the leader after {anyio.current_time() - started:.1f} s")
        await reporter.show_nodes(mid_step=True)
        with waiting_for(f"the carts of {leader} to fail over"):
            while any(workload.hosts[cart] == leader for cart in orphans):
                if self._picture is not None and anyio.current_time() > started + 2.5:
                    reporter.save_screenshot(self._picture)
                    self._picture = None
                await anyio.sleep(0.05)
        seconds = anyio.current_time() - started
        self._check_no_errors()
        reporter.result(f"{len(orphans)} carts failed over with their state after {seconds:.1f} s; failed calls: 0")
        return leader

    async def _restart_node(self, name: str) -> None:
        nodes = self._nodes
        await self._reporter.start_step(
            "Restart the killed node",
            f"Node {name} starts with the same command, recovers its Raft log from disk, and catches up.",
        )
        started = anyio.current_time()
        nodes.start(name)
        await nodes.wait_ready(name)
        with waiting_for(f"node {name} to catch up"):
            while (leading := await nodes.report(await nodes.leader())) is None:
                await anyio.sleep(0.05)
            while (own := await nodes.report(name)) is None or own.applied_index < leading.commit_index:
                await anyio.sleep(0.05)
        self._reporter.result(f"{name} is ready and has caught up after {anyio.current_time() - started:.1f} s")

    async def _rolling_restart(self) -> None:
        workload, nodes = self._workload, self._nodes
        await self._reporter.start_step(
            "Rolling restart",
            "As in an upgrade, one node at a time gets SIGTERM, moves its actors to the others, "
            "finishes its open calls and restarts.",
        )
        before, workload.max_latency = workload.acknowledged, 0.0
        for name in LOOPS:
            started = anyio.current_time()
            await nodes.drain(name)
            drain_time = anyio.current_time() - started
            nodes.start(name)
            await nodes.wait_ready(name)
            self._reporter.result(
                f"{name} drained in {drain_time:.1f} s, and is ready again after {anyio.current_time() - started:.1f} s"
            )
        self._check_no_errors()
        self._reporter.result(
            f"calls during the restart: {workload.acknowledged - before:,}, failed: 0, "
            f"maximum latency: {workload.max_latency:.1f} s"
        )

    async def _verify_state(self) -> None:
        workload = self._workload
        await self._reporter.start_step(
            "Verify the state",
            "The stored state must match the acknowledged calls: no lost and no duplicate writes.",
        )
        items = await workload.items()
        self._check_no_errors()
        check(items == workload.acknowledged, f"expected {workload.acknowledged:,} items in the carts, got {items:,}")
        self._reporter.result(f"acknowledged additions: {workload.acknowledged:,}, items in the carts: {items:,}")
        balances = {name: money for name, (money, _) in (await workload.accounts()).items()}
        check(balances == workload.balances, f"expected the balances {workload.balances}, got {balances}")
        self._reporter.result(
            f"total balance: {sum(balances.values()):,}, unchanged after {workload.paid:,} "
            f"committed payments and {workload.rejected:,} rejected; every balance is correct"
        )

    def _check_no_errors(self) -> None:
        if errors := self._workload.errors:
            raise DemoError(f"{len(errors)} calls failed, the first with: {errors[0]}")


def _format_placement(hosts: Collection[str]) -> str:
    """Format the number of actors on each node."""
    return ", ".join(f"{count} on {name}" for name, count in sorted(Counter(hosts).items()))
