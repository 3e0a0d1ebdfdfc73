"""Methods marked ``@reentrant``, of plain and of durable actors."""

from decimal import Decimal

import anyio
import pytest

from orbit_net._base.aio.gather import gather
from orbit_net.actors import ActorSettings, reentrant, transactional
from orbit_net.errors import ConnectionLost, InvocationFailed
from support.wallets import Wallet, nodes

pytestmark = pytest.mark.anyio


class Plain:
    def __init__(self, reference):
        self.log = []

    @reentrant
    async def nap(self, seconds):
        await anyio.sleep(seconds)
        self.log.append("woke")

    async def on_deactivate(self):
        self.log.append("deactivated")


class Curious(Wallet):
    async def raise_and_ask(self) -> Decimal:
        self.state.balance += 1
        return await self.actor(Curious, "other").ask(self.key)

    async def ask(self, key: str) -> Decimal:
        return await self.actor(Curious, key).peek()

    @transactional
    async def copy(self, key: str) -> None:
        self.state.balance = await self.ask(key)
        await anyio.sleep(1)

    @reentrant
    async def nap(self, seconds: int) -> None:
        await anyio.sleep(seconds)

    @reentrant
    async def cheat(self) -> None:
        self.state.balance += 1


async def test_reentrant_turns_of_a_plain_actor_overlap(actor_cluster):
    cluster = await actor_cluster(Plain, settings=ActorSettings(max_turn=2))
    started = anyio.current_time()
    await gather(cluster.actor(Plain).nap, [(1,)] * 5)
    assert anyio.current_time() - started == 1
    with pytest.raises(InvocationFailed, match="max_turn"):
        await cluster.actor(Plain).nap(3)


async def test_deactivation_waits_for_reentrant_turns(virtual_time):
    async with nodes(Plain) as both, anyio.create_task_group() as group:
        group.start_soon(both.client.actor(Plain).nap, 1)
        await anyio.sleep(0.5)
        [activation] = both.host.actors._activations.values()
        actor = activation._actor
        await both.host.actors.drain()
    assert actor.log == ["woke", "deactivated"]


async def test_eviction_cancels_reentrant_turns_after_the_grace_period(virtual_time):
    async def poll():
        with pytest.raises(ConnectionLost, match="shutting down"):
            await both.client.actor(Plain).nap(20)

    async with nodes(Plain) as both, anyio.create_task_group() as group:
        group.start_soon(poll)
        group.start_soon(both.client.actor(Plain).nap, 1)
        await anyio.sleep(0.5)
        [activation] = both.host.actors._activations.values()
        actor = activation._actor
        with anyio.fail_after(3):
            await both.host.actors.evict(2)
    assert actor.log == ["woke", "deactivated"]


async def test_evicted_reentrant_turn_of_a_durable_actor_is_retried(virtual_time):
    started = anyio.current_time()
    async with nodes(Curious) as both, anyio.create_task_group() as group:
        group.start_soon(both.client.actor(Curious).nap, 20)
        await anyio.sleep(0.5)
        with anyio.fail_after(3):
            await both.host.actors.evict(2)
    assert anyio.current_time() - started >= 22.5


async def test_call_chain_may_return_to_a_reentrant_method_which_sees_saved_state(actor_cluster):
    ann = (await actor_cluster(Curious)).actor(Curious, "ann")
    assert [await ann.raise_and_ask(), await ann.raise_and_ask()] == [0, 1]


async def test_reentrant_method_cannot_change_state(actor_cluster):
    ann = (await actor_cluster(Curious)).actor(Curious, "ann")
    with pytest.raises(InvocationFailed, match="must not change state"):
        await ann.cheat()
    assert await ann.balance() == 0


async def test_reentrant_read_in_a_transaction_is_validated_at_commit(actor_cluster):
    cluster = await actor_cluster(Curious)
    async with anyio.create_task_group() as group:
        group.start_soon(cluster.actor(Curious, "ann").copy, "bob")
        await anyio.sleep(0.5)
        await cluster.actor(Curious, "bob").deposit(Decimal(7))
    assert await cluster.actor(Curious, "ann").balance() == 7
