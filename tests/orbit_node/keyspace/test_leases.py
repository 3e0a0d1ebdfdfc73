"""Lease expiry, renewal and leader changes."""

from random import Random

import anyio
import pytest

from orbit_net._orbit_node.keyspace.core.lease_clock import LeaseClock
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


async def test_lease_expires_with_its_keys_unless_kept_alive_through_any_node():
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
async def test_new_leader_resets_every_lease_to_its_full_ttl():
    """It cannot know how much time was left."""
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
async def test_hundreds_of_leases_with_the_same_ttl_all_expire():
    async with keyspace_cluster() as cluster, virtual_time():
        for lease in range(1, 400):
            await LeaseStub(cluster["a"].channel).lease_grant(LeaseGrantRequest(id=lease, ttl=30))
        await anyio.sleep(29.0)
        assert len(cluster["a"].keyspace.leases.seconds) == 399
        await come(lambda: not cluster["a"].keyspace.leases.seconds)


@pytest.mark.slow
async def test_leases_do_not_expire_while_the_cluster_has_no_quorum():
    async with keyspace_cluster("abc") as cluster, virtual_time():
        await granted(cluster["a"], 1, 5)
        cluster.wires.cut.update({"default:a", "default:b", "default:c"})
        await anyio.sleep(30.0)
        assert alive(cluster) == [1]
        cluster.wires.cut.clear()
        await come(lambda: any(node.consensus.is_leader() for node in cluster.nodes.values()))
        await ended(cluster, 1)


def test_lease_expires_exactly_once_at_its_latest_deadline():
    random, clock, model = Random(1), LeaseClock([(0, 3.0)]), {0: 3.0}
    for now in range(3_000):
        lease, end = random.randrange(20), now + random.choice([1.0, 5.0, 500.0])
        if lease not in model:
            clock.add(lease, end)
            model[lease] = end
        elif random.random() < 0.6:
            clock.renew(lease, end)
            model[lease] = max(end, model[lease])
        else:
            clock.remove(lease)
            del model[lease]
        assert (lease in clock) == (lease in model)
        assert clock.remaining(lease, now) == max(0.0, model.get(lease, now) - now)
        due = clock.next_end()
        assert not model or due <= min(model.values())
        expired = sorted(number for number, end in model.items() if end <= now)
        assert sorted(clock.take_expired(now, 100)) == expired
        for number in expired:
            del model[number]
        assert len(clock) == len(model)
    assert len(clock._due) <= 2 * len(clock) + 101, "those that are gone are forgotten"


def test_expired_leases_are_returned_in_batches_of_limited_size():
    clock = LeaseClock((lease, 1.0) for lease in range(5))
    assert [len(clock.take_expired(2.0, 2)) for _ in range(4)] == [2, 2, 1, 0]
    assert clock.next_end() is None
    assert " 0" in repr(clock)
