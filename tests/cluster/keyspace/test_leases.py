"""Leases: the leader's clock, and what becomes of it when another one leads."""

import anyio
import pytest

from orbit_net.proto.etcdserverpb import (
    LeaseGrantRequest,
    LeaseKeepAliveRequest,
    LeaseRevokeRequest,
    LeaseTimeToLiveRequest,
    PutRequest,
)
from orbit_net.proto.etcdserverpb.services import KvStub, LeaseStub
from orbit_net.testing import virtual_time
from support.keyspace_cluster import keyspace_cluster

pytestmark = pytest.mark.anyio


async def come(condition):
    """Let virtual time pass until a condition holds."""
    while not condition():
        await anyio.sleep(0.1)


async def keep_alive(node, lease):
    """Prolong a lease at a node; return its seconds."""
    async with LeaseStub(node.channel).lease_keep_alive() as stream:
        await stream.send_message(LeaseKeepAliveRequest(id=lease))
        return (await stream.recv_message()).ttl


async def granted(node, lease, seconds):
    """Make a lease with a key of its name."""
    await LeaseStub(node.channel).lease_grant(LeaseGrantRequest(id=lease, ttl=seconds))
    await KvStub(node.channel).put(PutRequest(key=b"%d" % lease, lease=lease))


def alive(cluster):
    """Return the leases that each node has, if all have the same."""
    [leases] = {tuple(sorted(node.keyspace.leases.seconds)) for node in cluster.nodes.values()}
    return list(leases)


async def ended(cluster, lease):
    """Wait until a lease has run out everywhere; return when it had at the leader."""
    leader = next(node for node in cluster.nodes.values() if node.consensus.is_leader())
    await come(lambda: lease not in leader.keyspace.leases.seconds)
    when = anyio.current_time()
    await come(lambda: all(lease not in node.keyspace.leases.seconds for node in cluster.nodes.values()))
    return when


async def test_a_lease_runs_out_with_its_keys():
    """When its time is up, and not before; one that is kept alive, by whichever node, lives on."""
    async with keyspace_cluster("abc") as cluster, virtual_time():
        began = anyio.current_time()
        for lease, seconds in ((1, 10), (2, 10), (3, 100)):
            await granted(cluster["b"], lease, seconds)
        await anyio.sleep(8.0)
        assert alive(cluster) == [1, 2, 3]
        assert await keep_alive(cluster["c"], 2) == 10
        left = await LeaseStub(cluster["c"].channel).lease_time_to_live(LeaseTimeToLiveRequest(id=2, keys=True))
        assert (left.ttl in (9, 10), left.granted_ttl, left.keys) == (True, 10, [b"2"])
        assert 10.0 <= await ended(cluster, 1) - began < 11.0
        assert 18.0 <= await ended(cluster, 2) - began < 19.0
        assert [await keep_alive(cluster[name], 1) for name in "ab"] == [0, 0]
        store = cluster["a"].keyspace.versions
        assert [pair.key for pair in store.range(b"", None)] == [b"3"]
        await LeaseStub(cluster["b"].channel).lease_revoke(LeaseRevokeRequest(id=3))
        assert store.count(b"", None) == 0


@pytest.mark.slow
async def test_a_new_leader_gives_every_lease_its_whole_time():
    """It cannot know how much was left. And who leads again does not go by what it knew before."""
    async with keyspace_cluster("abc") as cluster, virtual_time():
        await granted(cluster["a"], 1, 20)
        await granted(cluster["a"], 2, 20)
        await anyio.sleep(15.0)
        await cluster.lead("b")
        changed = anyio.current_time()
        await anyio.sleep(15.0)
        assert alive(cluster) == [1, 2]
        assert await keep_alive(cluster["a"], 2) == 20
        renewed = anyio.current_time()
        assert 20.0 <= await ended(cluster, 1) - changed < 21.0
        await cluster.lead("a")
        assert await ended(cluster, 2) - renewed >= 20.0


@pytest.mark.slow
async def test_many_leases_run_out_together():
    """All of them end, and the node goes on to answer meanwhile."""
    async with keyspace_cluster() as cluster, virtual_time():
        for lease in range(1, 400):
            await LeaseStub(cluster["a"].channel).lease_grant(LeaseGrantRequest(id=lease, ttl=30))
        await anyio.sleep(29.0)
        assert len(cluster["a"].keyspace.leases.seconds) == 399
        await come(lambda: not cluster["a"].keyspace.leases.seconds)


@pytest.mark.slow
async def test_a_leader_without_a_majority_ends_nothing():
    """It prolongs nothing either; when the others are back, leases that have run out meanwhile do end."""
    async with keyspace_cluster("abc") as cluster, virtual_time():
        await granted(cluster["a"], 1, 5)
        cluster.wires.cut.update({"default:a", "default:b", "default:c"})
        await anyio.sleep(30.0)
        assert alive(cluster) == [1]
        cluster.wires.cut.clear()
        await come(lambda: any(node.consensus.is_leader() for node in cluster.nodes.values()))
        await ended(cluster, 1)
