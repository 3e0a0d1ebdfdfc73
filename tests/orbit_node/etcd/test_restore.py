"""The etcd directory after its store was restored from a backup or rebuilt, on virtual time."""

from contextlib import asynccontextmanager

import anyio
import pytest

from orbit_net.directory import EtcdNodeResolver
from orbit_net.model import AddressableReference, NodeCapabilities, NodeId, NodeInfo, StringKey
from orbit_net.proto.etcdserverpb import PutRequest
from support.leased_cluster import LEASE, leased
from support.settle import until

pytestmark = pytest.mark.anyio

YEAR = 365 * 86_400


def info(name, kind="Account"):
    return NodeInfo(NodeId(name), name, 1, NodeCapabilities((kind,)))


def actor(key):
    return AddressableReference("Account", StringKey(key))


@asynccontextmanager
async def directory():
    """Give the members of an empty directory, and a function that makes a resolver."""
    async with leased(None, {}) as members:
        members.step = 1_800_000_000.0

        def resolver(name=None):
            return EtcdNodeResolver(["etcd:1"], node=name and info(name), connector=members.wires.connect)

        yield members, resolver


async def activate(resolver, key="ann"):
    """Return the fencing token of a new activation."""
    await resolver.release(actor(key))
    await resolver.resolve_addressable(actor(key))
    return (await resolver.claim(actor(key))).fence


def write(etcd, times):
    for _ in range(times):
        etcd.store.put(PutRequest(key=b"other"))


async def restore(etcd, backup, *, writes=0):
    etcd.kill()
    etcd.restore(backup)
    write(etcd, writes)
    await anyio.sleep(0.5)
    await etcd.start()


@pytest.mark.slow(all_loops=True)
@pytest.mark.parametrize("rebuilt", [False, True])
async def test_fencing_token_grows_when_no_node_survives_an_etcd_restore(rebuilt):
    async with directory() as (members, resolver):
        empty = members.etcd.backup()
        async with resolver("a") as first:
            await activate(first)
        backup = empty if rebuilt else members.etcd.backup()
        write(members.etcd, 200)
        async with resolver("a") as second:
            before = await activate(second)
        await restore(members.etcd, backup)
        async with resolver("b") as third:
            assert before < await activate(third) < 2**63


async def test_fencing_tokens_keep_growing_after_a_clock_rollback_and_a_restore():
    async with directory() as (members, resolver), resolver("a") as node:
        backup = members.etcd.backup()
        members.step += YEAR
        tokens = [await activate(node)]
        members.step -= YEAR
        tokens.append(await activate(node))
        lease = node.lease
        await restore(members.etcd, backup)
        await until(lambda: node.lease not in (None, lease))
        tokens.append(await activate(node))
        assert tokens == sorted(set(tokens))


@pytest.mark.slow(all_loops=True)
async def test_frequent_actor_activations_write_the_fencing_token_base_to_etcd_once_a_second():
    async with directory() as (members, resolver), resolver("a") as node:
        for number in range(20):
            await activate(node, str(number))
            await anyio.sleep(0.125)
        assert members.etcd.store.keys[b"/orbit/default/fence"].version == 3


@pytest.mark.slow(all_loops=True)
@pytest.mark.parametrize("junk", [b"", b"-5", b"text", b"9" * 30])
async def test_invalid_fencing_token_base_in_etcd_is_replaced(junk):
    async with directory() as (members, resolver), resolver("a") as node:
        before = await activate(node)
        members.etcd.store.put(PutRequest(key=b"/orbit/default/fence", value=junk))
        assert before < await activate(node) < 2**63


@pytest.mark.slow(all_loops=True)
@pytest.mark.parametrize("writes", [0, 300], ids=["revision stays lower", "revision passes its old value"])
async def test_running_client_finds_nodes_that_registered_again(writes):
    async with directory() as (members, resolver):
        backup = members.etcd.backup()
        write(members.etcd, 200)
        async with resolver("a") as node, resolver() as client:
            lease = node.lease
            await restore(members.etcd, backup)
            await until(lambda: node.lease not in (None, lease))
            write(members.etcd, writes)
            await until(lambda: client.incarnation_of(NodeId("a")) == node.lease)
            assert await client.resolve_addressable(actor("ann")) == NodeId("a")


@pytest.mark.slow(all_loops=True)
@pytest.mark.parametrize("claimed_after_backup", [False, True])
async def test_node_gives_up_its_actors_if_etcd_is_restored_without_one_of_its_ownership_keys(claimed_after_backup):
    """The backup has the node's lease, so nothing else would stop it while the actor is placed a second time."""
    async with directory() as (members, resolver), resolver("a") as node:
        await activate(node, "ann")
        incarnation, backup = (await node.claim(actor("ann"))).incarnation, members.etcd.backup()
        if claimed_after_backup:
            await activate(node, "bob")
        await restore(members.etcd, backup, writes=100)
        await anyio.sleep(LEASE / 3)
        assert incarnation.is_over(anyio.current_time()) is claimed_after_backup
