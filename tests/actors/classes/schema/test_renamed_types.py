"""A renamed actor class does not start empty beside the actors of its old name."""

import re
from dataclasses import make_dataclass

import pytest

from orbit_net._actors.classes.schema.guard import approve
from orbit_net._orbit_node.stores.memory import MemoryStore
from orbit_net.actors import Actor, ActorNode, stored_as
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import InvocationFailed
from orbit_net.model import NodeCapabilities, NodeId, NodeInfo
from support.purses import CENTS, balance, check, put
from support.scripted_actors import run, scripted

pytestmark = pytest.mark.anyio

ACCOUNT = type("Account", (CENTS,), {})
REFUSAL = r'Account does not run, .*@stored_as\("Box"\).*state accept Box/(\w+)'


class Unrelated(Actor[make_dataclass("Other", [("visits", int, 0)])]):
    async def visit(self) -> int:
        return self.state.visits


@pytest.fixture
def store():
    return MemoryStore()


@pytest.fixture
def deploy(actor_cluster, store):
    async def deploy(*classes):
        cluster = await actor_cluster(CENTS, store=store)
        await put(cluster, CENTS, balance=100)
        await cluster.restart(*classes)
        return cluster

    return deploy


async def test_renamed_class_is_refused_until_it_keeps_its_stored_name(deploy, store):
    cluster = await deploy(ACCOUNT, Unrelated)
    for _ in range(2):
        with pytest.raises(InvocationFailed, match=REFUSAL):
            await put(cluster, ACCOUNT, balance=1)
    assert "Account" not in store.records
    assert await cluster.actor(Unrelated).visit() == 0
    await cluster.restart(kept := stored_as("Box")(type("Account", (CENTS,), {})))
    assert await balance(cluster, kept) == 100


async def test_code_of_the_refusal_admits_the_class_without_a_restart_and_passes_the_check(deploy, store):
    cluster = await deploy(ACCOUNT)
    with pytest.raises(InvocationFailed) as raised:
        await balance(cluster, ACCOUNT)
    await approve(store, "Box", re.search(REFUSAL, str(raised.value))[1])
    assert await balance(cluster, ACCOUNT) is None
    assert not (await check(store, CENTS, ACCOUNT))[0]


async def test_class_that_shares_only_its_methods_is_not_taken_for_a_renamed_one(deploy):
    other = scripted(make_dataclass("Other", [("visits", int, 0)]))
    cluster = await deploy(cart := type("Cart", (other,), {}))
    assert await run(cluster.actor(cart), lambda self: self.state.visits) == 0


async def test_class_that_has_records_is_not_judged(deploy):
    cluster = await deploy(CENTS, ACCOUNT)
    await put(cluster, ACCOUNT, "ann", balance=1)
    await cluster.restart(ACCOUNT)
    assert await balance(cluster, ACCOUNT) is None


async def test_class_may_replace_one_whose_actors_are_deleted(deploy):
    cluster = await deploy(CENTS)
    await run(cluster.actor(CENTS), lambda self: self.delete_state())
    await cluster.restart(ACCOUNT)
    assert await balance(cluster, ACCOUNT) is None


async def test_similar_class_runs_if_another_node_hosts_the_stored_type(deploy, store):
    await (await deploy(CENTS)).aclose()
    own, other = (NodeInfo(NodeId(name), "127.0.0.1", 1, NodeCapabilities((name,))) for name in ("Account", "Box"))
    async with ActorNode(own.id, StaticNodeResolver([own, other], local=own.id), store=store) as node:
        node.register(ACCOUNT)
        assert await balance(node, ACCOUNT) is None
