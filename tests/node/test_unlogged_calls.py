"""A call that changes nothing makes no entry, and is still strictly serializable."""

from decimal import Decimal

import anyio
import pytest

from orbit_net._transports.raft.consensus import node_of
from orbit_net.actors import transactional
from orbit_net.errors import InvocationFailed, OrbitTimeout, Overloaded, SaveFailed
from support.group_actors import Purse, TooPoor, Wallet, client_of, wallets
from support.settle import until

pytestmark = [pytest.mark.anyio, pytest.mark.slow]

ONE = Decimal(1)


class Auditor(Wallet):
    @transactional
    async def total(self, keys: list[str]) -> Decimal:
        return sum([(await self.actor(Wallet, key).read()).balance for key in keys], Decimal(0))

    async def text(self, size: int) -> str:
        return "x" * size


def auditors(root, names="abc"):
    return wallets(root, names, actors=[Wallet, Auditor])


@pytest.mark.parametrize("place", ["leader", "follower", "client"])
async def test_reads_refusals_and_repetitions_make_no_entry(tmp_path, place):
    async with auditors(tmp_path) as nodes, client_of(nodes) as client:
        actors = client if place == "client" else nodes.nodes[await getattr(nodes, place)()]
        keyed = actors.actor(Wallet, "ann", idempotency_key="first")
        await keyed.deposit(ONE)
        before = nodes.last_index()
        assert await actors.actor(Wallet, "ann").read() == Purse(ONE)
        assert await actors.actor(Wallet, "nobody").read() == Purse()
        assert await actors.actor(Auditor, "tax").total(["ann", "nobody"]) == 1
        assert await keyed.deposit(ONE) == 1
        with pytest.raises(InvocationFailed, match="already used"):
            await keyed.deposit(2 * ONE)
        with pytest.raises(TooPoor):
            await actors.actor(Wallet, "ann").pay("bob", 5 * ONE)
        assert nodes.last_index() == before


async def test_read_with_a_key_stores_its_result(tmp_path):
    async with wallets(tmp_path, "a") as nodes:
        node = nodes.nodes["a"]
        assert await node.actor(Wallet, "ann", idempotency_key="look").read() == Purse()
        await node.actor(Wallet, "ann").deposit(ONE)
        assert await node.actor(Wallet, "ann", idempotency_key="look").read() == Purse()


async def test_read_on_a_follower_shows_each_write_that_another_node_has_acknowledged(tmp_path):
    async with wallets(tmp_path) as nodes:
        leader, follower = nodes.nodes[await nodes.leader()], nodes.nodes[await nodes.follower()]
        for _ in range(20):
            balance = await leader.actor(Wallet, "ann").deposit(ONE)
            assert await follower.actor(Wallet, "ann").read() == Purse(balance)


async def test_leader_without_a_majority_answers_no_read(tmp_path):
    async with wallets(tmp_path) as nodes:
        name = await nodes.leader()
        await nodes.nodes[name].actor(Wallet, "ann").deposit(ONE)
        await nodes.stop(*nodes.nodes.keys() - {name})
        with pytest.raises((OrbitTimeout, Overloaded)):
            await nodes.nodes[name].actor(Wallet, "ann", timeout=0.2).read()


async def test_read_waits_for_the_commit_of_a_write_that_it_has_seen(tmp_path, monkeypatch):
    async def read():
        seen.append(await leader.actor(Wallet, "ann").read())

    seen = []
    async with wallets(tmp_path) as nodes, anyio.create_task_group() as tasks:
        leader = nodes.nodes[await nodes.leader()]
        raft = node_of(leader.raft)
        before = nodes.last_index()
        with monkeypatch.context() as patch:  # heartbeats are answered, but nothing commits
            patch.setattr(type(raft.started().core), "_maybe_commit", lambda self: False)
            tasks.start_soon(leader.actor(Wallet, "ann").deposit, ONE)
            await until(lambda: nodes.last_index() > before)
            tasks.start_soon(read)
            await until(lambda: any(each.confirmation.done for each in raft._forward_intake._held_back.values()))
            assert not seen
        await nodes.nodes[await nodes.follower()].actor(Wallet, "bob").deposit(ONE)
    assert seen == [Purse(ONE)]


@pytest.mark.parametrize("place", ["leader", "follower"])
async def test_result_has_the_same_limit_without_an_entry(tmp_path, place):
    async with auditors(tmp_path) as nodes:
        node = nodes.nodes[await getattr(nodes, place)()]
        limit = node_of(node.raft).config.core.max_bytes
        assert len(await node.actor(Auditor, "tax").text(limit - 1_000)) == limit - 1_000
        with pytest.raises(SaveFailed, match="the limit is"):
            await node.actor(Auditor, "tax").text(limit)
