"""Cancellation of key space calls at every checkpoint."""

import pytest

from orbit_net.keyspace import Keyspace, KeyspaceServer
from orbit_net.model import NodeId
from orbit_net.proto.etcdserverpb import (
    LeaseGrantRequest,
    LeaseKeepAliveRequest,
    PutRequest,
    RangeRequest,
    WatchCreateRequest,
    WatchRequest,
)
from orbit_net.proto.etcdserverpb.services import KvStub, LeaseStub, WatchStub
from orbit_net.raft import RaftConsensus
from support.checkpoints import at_every_checkpoint
from support.keyspace_cluster import keyspace_cluster
from support.settle import turns, until

pytestmark = pytest.mark.anyio


@pytest.mark.slow
async def test_follower_keeps_serving_after_a_cancelled_put_or_keepalive():
    async with keyspace_cluster("ab") as cluster:
        kv = KvStub(cluster["b"].channel)

        async def put(knife):
            value = b"%d" % knife.ticks
            await knife(kv.put, PutRequest(key=b"k", value=value))
            await kv.put(PutRequest(key=b"k", value=value))
            assert (await kv.range(RangeRequest(key=b"k"))).kvs[0].value == value

        await at_every_checkpoint(put, stride=1.2)

        leases = LeaseStub(cluster["b"].channel)
        lease = (await leases.lease_grant(LeaseGrantRequest(ttl=600))).id

        async def prolong():
            async with leases.lease_keep_alive() as stream:
                await stream.send_message(LeaseKeepAliveRequest(id=lease))
                return (await stream.recv_message()).ttl

        async def keep_alive(knife):
            assert await knife(prolong) in (None, 600)
            assert await prolong() == 600

        await at_every_checkpoint(keep_alive, stride=1.2)


async def test_cancelled_watch_client_leaves_no_watch_on_the_server():
    async with keyspace_cluster() as cluster:
        kv, watches = KvStub(cluster["a"].channel), cluster["a"].etcd._host._watches
        await kv.put(PutRequest(key=b"k"))

        async def watch():
            async with WatchStub(cluster["a"].channel).watch() as stream:
                await stream.send_message(WatchRequest(create_request=WatchCreateRequest(key=b"k", start_revision=2)))
                assert (await stream.recv_message()).created
                return (await stream.recv_message()).events[0].kv.mod_revision

        async def try_it(knife):
            assert await knife(watch) in (None, 2)
            await until(lambda: not len(watches))

        await at_every_checkpoint(try_it, stride=1.1)


async def test_cancelled_keyspace_server_leaves_no_subscriptions_behind():
    consensus, keyspace = RaftConsensus(NodeId("a"), [NodeId("a")]), Keyspace()

    async def life():
        async with KeyspaceServer(consensus, keyspace, addresses={}):
            await turns(3)

    async def try_it(knife):
        await knife(life)
        assert (keyspace._observers, consensus.events._handlers) == ((), ())

    async with consensus:
        await at_every_checkpoint(try_it)
