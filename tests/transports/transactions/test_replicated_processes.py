"""Replicated participants in real processes that are killed, paused, and lose their disks."""

import signal
from collections import Counter
from itertools import count
from random import Random

import anyio
import pytest

from orbit_net.errors import TransactionAborted, TransactionInDoubt
from support import postgres_bank
from support.embedded_nodes import peers_named
from support.embedded_processes import INITIAL, Ended, group
from support.settle import until

pytestmark = [pytest.mark.anyio, pytest.mark.stress, pytest.mark.posix("the processes are paused by a signal")]

ACCOUNTS = [f"Account/{number}" for number in range(6)]
CALLERS = 4
"""Tasks for each node."""
PROGRESS = 100
"""Commits that show that a node serves."""


class Load:
    """Makes transfers, each of which also adds one to an actor of its own. Half have a key, and move on to a peer."""

    def __init__(self, nodes):
        self.is_stopping = False
        self.commits = Counter()
        self.transfers = {}
        self.outcomes = {}
        self._nodes = nodes
        self._numbers = count()
        self._random = Random(1)

    async def call_until_stopped(self, name):
        while not self.is_stopping:
            if name not in self._nodes.running:
                await until(lambda: name in self._nodes.running)
            order = f"Account/order-{next(self._numbers)}"
            (source, target), amount = self._random.sample(ACCOUNTS, 2), self._random.randint(1, 60)
            self.transfers[order] = {source: -amount, target: amount, order: 1}
            key = self._random.choice([None, order])
            outcome = await self._send(name, order, key)
            self.commits[name] += outcome == "committed"
            is_in_doubt = outcome == "unknown"
            while key and (outcome == "unknown" or (is_in_doubt and outcome == "aborted")):
                outcome = await self._send(self._random.choice(list(self._nodes.running)), order, key)
            self.outcomes[order] = outcome

    async def _send(self, name, order, key):
        try:
            await self._nodes[name].call("change", self.transfers[order], idempotency_key=key)
        except TransactionAborted as error:
            return "refused" if "not enough money" in str(error) else "aborted"
        except (TransactionInDoubt, Ended):
            await anyio.lowlevel.checkpoint()
            return "unknown"
        return "committed"

    async def wait_for_progress(self, names):
        before = self.commits.copy()
        await until(lambda: all(self.commits[name] >= before[name] + PROGRESS for name in names))

    async def audit(self, name):
        orders, balances = list(self.transfers), dict.fromkeys(ACCOUNTS, INITIAL)
        for start in range(0, len(orders), 1_000):
            some = orders[start : start + 1_000]
            for order, state in zip(some, await self._nodes[name].call("read", some), strict=True):
                times, outcome = state - INITIAL, self.outcomes[order]
                assert times in {"committed": [1], "unknown": [0, 1]}.get(outcome, [0]), (order, outcome)
                for account in ACCOUNTS:
                    balances[account] += times * self.transfers[order].get(account, 0)
        assert await self._nodes[name].call("read", ACCOUNTS) == list(balances.values())


async def test_each_acknowledged_transfer_survives_kills_pauses_and_the_loss_of_each_disk(tmp_path, anyio_backend_name):
    async with group(tmp_path, peers_named(*"abc")) as nodes:
        await nodes.start(*"abc", backend=anyio_backend_name)
        load = Load(nodes)

        async def restart(name):
            await load.wait_for_progress(nodes.running)
            await nodes.start(name, backend=anyio_backend_name)
            await load.wait_for_progress("abc")

        async with anyio.create_task_group() as callers:
            for name in "abc" * CALLERS:
                callers.start_soon(load.call_until_stopped, name)
            await load.wait_for_progress("abc")
            for is_leader in (True, False):
                leader = await nodes.leader()
                victim = leader if is_leader else min(set("abc") - {leader})
                nodes[victim].process.send_signal(signal.SIGSTOP)
                await load.wait_for_progress(set("abc") - {victim})
                nodes[victim].process.send_signal(signal.SIGCONT)
                await load.wait_for_progress("abc")
            leader = await nodes.leader()
            await nodes.stop(leader, how=signal.SIGKILL)
            await restart(leader)
            for name in sorted("abc", key=(await nodes.leader()).__ne__):
                await nodes.destroy(name)
                await restart(name)
            load.is_stopping = True
        await nodes.stop(how=signal.SIGKILL)
        await nodes.start(*"abc", backend=anyio_backend_name)
        for name in "abc":
            await load.audit(name)
    assert {"committed", "refused", "unknown"} <= set(load.outcomes.values())


@pytest.mark.parametrize("is_committed", [False, True])
async def test_database_agrees_with_the_group_after_the_coordinator_has_died_with_its_disk(
    tmp_path, anyio_backend_name, is_committed
):
    with postgres_bank.fast_server() as server:
        database = postgres_bank.Bank(server)
        async with group(tmp_path, peers_named(*"abc")) as nodes:
            options = {"hosts": {"Row": "a"}, "backend": anyio_backend_name}
            await nodes.start("a", wait=False, database=database.url, **options)
            await nodes.start("b", "c", **options)
            sale = {"Account/ann": -30, "Row/bob": 30}
            await nodes["c"].call("change", sale)
            await nodes["c"].call("die_at_commit", is_committed=is_committed)
            with pytest.raises(Ended):
                await nodes["c"].call("change", sale)
            await nodes.destroy("c")
            paid = 60 if is_committed else 30
            assert await database.balances() == {"ann": 100, "bob": 100 + paid}  # once nothing is prepared or locked
            assert await nodes["b"].call("read", ["Account/ann"]) == [100 - paid]
            await nodes["b"].call("change", sale)
            assert (await database.balances())["bob"] == 130 + paid
