"""Cycles between call chains: one invocation is rejected, and the others finish."""

from contextlib import asynccontextmanager
from typing import ClassVar

import anyio
import pytest

from orbit_net.errors import InvocationFailed
from support.cluster import cluster, owned_by

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]


class Wallet:
    """``Wallet.log`` has the key of each wallet that was credited."""

    node: ClassVar = {}

    def __init__(self, reference):
        self._key = str(reference.key)

    async def pay(self, path, seconds=1):
        await anyio.sleep(seconds)
        if path:
            await self.node[self._key].ref("Wallet", path[0]).invoke("pay", path[1:], 0)
        else:
            self.log[self._key] = True

    async def pay_in_background(self, other):
        self.tasks.start_soon(self.pay, [other])


@asynccontextmanager
async def wallets(*hosts):
    """Yield a client and one wallet key for each entry of ``hosts``, which are node names."""
    async with cluster(*sorted(set(hosts)), "c1", actor=Wallet, hang=1_000) as ([*nodes, client], _):
        by_name = {node.node_id.key: node for node in nodes}
        keys = [owned_by(by_name[host], actor="Wallet", count=rank + 1)[-1] for rank, host in enumerate(hosts)]
        Wallet.node = {key: by_name[host] for key, host in zip(keys, hosts, strict=True)}
        yield client, keys


async def pay_all(client, *payments):
    """Run ``(key, path, seconds)`` payments concurrently; return the errors."""
    errors = []

    async def pay(key, *arguments):
        try:
            await client.ref("Wallet", key).invoke("pay", *arguments)
        except InvocationFailed as error:
            errors.append(error)

    async with anyio.create_task_group() as tasks:
        for payment in payments:
            tasks.start_soon(pay, *payment)
    return errors


@pytest.mark.slow(all_loops=True)
@pytest.mark.parametrize("hosts", ["n1 n1", "n1 n2", "n1 n2 n3", "n1 n2 n1 n2"])
async def test_deadlock_fails_one_call_with_a_retryable_error_naming_the_cycle(hosts, caplog):
    async with wallets(*hosts.split()) as (client, keys):
        started = anyio.current_time()
        [error] = await pay_all(client, *[(key, [keys[rank - 1]]) for rank, key in enumerate(keys)])
        assert anyio.current_time() - started < 1 + 2
        assert error.retryable
        assert all(f"Wallet/{key} ->" in str(error) for key in keys)
        assert len(Wallet.log) == len(keys) - 1  # the rejected invocation has not run
    assert caplog.text.count("deadlock: ") == 1


async def test_deadlock_through_intermediate_actors_is_detected():
    async with wallets("n1", "n2", "n3", "n1") as (client, [a, b, c, d]):
        [error] = await pay_all(client, (a, [b, c]), (c, [d, a]))
        assert str(error).count(" -> ") == 4


@pytest.mark.slow(all_loops=True)
async def test_long_wait_without_a_cycle_is_not_rejected():
    async with wallets("n1", "n2", "n3") as (client, [a, b, c]):
        assert await pay_all(client, (c, [], 10), (b, [c], 1), (a, [b], 2)) == []


@pytest.mark.slow(all_loops=True)
async def test_actor_call_from_a_background_task_is_not_detected_as_a_deadlock():
    async with wallets("n1", "n2") as (client, [a, b]), anyio.create_task_group() as Wallet.tasks:
        await client.ref("Wallet", a).invoke("pay_in_background", b)
        assert await pay_all(client, (a, [], 10), (b, [a], 2)) == []
