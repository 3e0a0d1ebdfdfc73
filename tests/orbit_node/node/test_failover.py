"""Durable actors in three processes, on both event loops, through a kill and a rolling restart under load."""

import random
import shutil
from contextlib import AsyncExitStack

import anyio
import pytest
from administration.cluster import Cluster

from orbit_net.actors import connect
from orbit_net.errors import InvocationFailed
from support import failover_bank
from support.etcd_server import etcd
from support.timeouts import HANG

pytestmark = [
    pytest.mark.anyio,
    pytest.mark.release,
    pytest.mark.once,
    pytest.mark.posix("nodes are stopped by signals"),
]

ACCOUNTS = [str(number) for number in range(20)]


@pytest.fixture
def anyio_backend():
    """The nodes are programs of their own, which alternate between the event loops."""
    return "asyncio"


class Load:
    """A caller for each account. Any error but a rejected payment fails the test: a proxy retries a lost call."""

    def __init__(self, client):
        self.accounts = {key: client.actor(failover_bank.Account, key, timeout=HANG) for key in ACCOUNTS}
        self.balances = dict.fromkeys(ACCOUNTS, 0)
        self.is_over = False
        self._rounds = dict.fromkeys(ACCOUNTS, 0)
        self._progress = anyio.Condition()

    async def call(self, key):
        while not self.is_over:
            await self.accounts[key].deposit(1)
            self.balances[key] += 1
            if key in ACCOUNTS[:2]:
                await self._pay(key, random.choice(ACCOUNTS[2:]), random.randrange(1, 5))
            async with self._progress:
                self._rounds[key] += 1
                self._progress.notify_all()
            await anyio.sleep(0.2)  # to leave the machine to the nodes

    async def _pay(self, payer, payee, amount):
        if amount > self.balances[payer]:
            with pytest.raises(InvocationFailed, match="insufficient funds"):
                await self.accounts[payer].pay(payee, amount)
        else:
            await self.accounts[payer].pay(payee, amount)
            self.balances[payer] -= amount
            self.balances[payee] += amount

    async def wait_for_every_account(self):
        before = dict(self._rounds)
        async with self._progress:
            while any(self._rounds[key] < before[key] + 2 for key in ACCOUNTS):
                await self._progress.wait()


@pytest.mark.parametrize("directory", ["raft", "etcd"])
async def test_durable_actors_fail_no_call_and_apply_each_once_in_a_failover_and_a_rolling_restart(tmp_path, directory):
    shutil.copy(failover_bank.__file__, tmp_path / "bank.py")
    async with AsyncExitStack() as stack:
        settings = ""
        if directory == "etcd":
            [server] = await stack.enter_async_context(etcd())
            settings = f'endpoints = ["{server.endpoint}"]'
        cluster = stack.enter_context(Cluster(tmp_path, directory, application="bank:Account", lease=5))
        cluster.configure("abc", "abc", extra=settings)
        cluster.start("abc")
        await cluster.wait("abc")
        load = Load(await stack.enter_async_context(connect([cluster.address(name) for name in "abc"])))
        async with anyio.create_task_group() as callers:
            for key in ACCOUNTS:
                callers.start_soon(load.call, key)
            await load.wait_for_every_account()

            report = await cluster.report("a")
            killed = (report and report.raft and report.raft.leader) or "a"
            cluster.kill(killed)
            await load.wait_for_every_account()
            cluster.start(killed)
            await cluster.wait(killed)

            for name in "abc":
                await cluster.stop(name)
                cluster.start(name)
                await cluster.wait(name)
            await load.wait_for_every_account()
            load.is_over = True
        assert {key: await account.deposit(0) for key, account in load.accounts.items()} == load.balances
