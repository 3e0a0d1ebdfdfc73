"""Behaviour that etcd's clients rely on: followers, long-lived streams, progress, and the status of failures."""

from contextlib import AsyncExitStack

import anyio
import pytest

from orbit_net.errors import RpcError, StorageError
from orbit_net.keyspace import KeyspaceConfig
from orbit_net.proto.etcdserverpb import (
    CompactionRequest,
    LeaseGrantRequest,
    LeaseKeepAliveRequest,
    PutRequest,
    RangeRequest,
    StatusRequest,
    WatchCreateRequest,
    WatchRequest,
)
from orbit_net.proto.etcdserverpb.services import KvStub, LeaseStub, MaintenanceStub, WatchStub
from orbit_net.status import Status
from orbit_net.testing import virtual_time
from support.keyspace_cluster import keyspace_cluster
from support.settle import until

pytestmark = pytest.mark.anyio

PUT = PutRequest(key=b"k", value=b"v")
LOCAL = RangeRequest(key=b"k", serializable=True)


async def watching(stream, **options):
    await stream.send_message(WatchRequest(create_request=WatchCreateRequest(**options)))
    assert (await stream.recv_message()).created


async def failure(call):
    with pytest.raises(RpcError) as caught:
        await call
    return caught.value.status, caught.value.message


# --- followers -----------------------------------------------------------------------------------


@pytest.mark.parametrize("verb", ["put", "range", "compact"])
async def test_follower_responds_only_after_it_has_applied_the_revision(verb):
    async with keyspace_cluster("abc") as cluster, virtual_time(), anyio.create_task_group() as tasks:
        follower, responses = cluster["b"], []
        await KvStub(follower.channel).put(PUT)
        cluster.wires.cut.add("default:b")
        if verb == "range":
            await KvStub(cluster["a"].channel).put(PUT)
        request = {"put": PUT, "range": RangeRequest(key=b"k"), "compact": CompactionRequest(revision=2)}[verb]

        async def call():
            response = await getattr(KvStub(follower.channel), verb)(request)
            responses.append((response.header.revision, follower.keyspace.revision))

        tasks.start_soon(call)
        await anyio.sleep(1.0)
        assert responses == []
        cluster.wires.cut.clear()
        await anyio.sleep(1.0)
        assert responses == [(2, 2) if verb == "compact" else (3, 3)]


async def test_write_through_a_follower_does_not_wait_for_a_tick():
    async with keyspace_cluster("abc") as cluster, virtual_time():
        kv, start = KvStub(cluster["b"].channel), anyio.current_time()
        for version in range(1, 11):
            await kv.put(PUT)
            assert (await kv.range(LOCAL)).kvs[0].version == version
        assert anyio.current_time() - start < 0.5  # a tick is 0.1 s


async def test_follower_that_stays_behind_times_out_but_renews_leases():
    async with keyspace_cluster("abc") as cluster, virtual_time():
        lease, kv = LeaseStub(cluster["b"].channel), KvStub(cluster["b"].channel)
        await lease.lease_grant(LeaseGrantRequest(id=1, ttl=100))
        cluster.wires.cut.add("default:b")
        await KvStub(cluster["a"].channel).put(PUT)
        [renewed] = [response async for response in lease.lease_keep_alive([LeaseKeepAliveRequest(id=1)])]
        assert (renewed.ttl, renewed.header.revision) == (100, 1)
        assert await failure(kv.put(PUT)) == (Status.UNAVAILABLE, "etcdserver: request timed out")


# --- long-lived streams --------------------------------------------------------------------------


@pytest.mark.parametrize("count", [105, pytest.param(1_000, marks=pytest.mark.slow)])
async def test_watches_do_not_use_up_the_streams_of_a_connection(count):
    async with keyspace_cluster() as cluster:
        channel = cluster["a"].channel
        async with AsyncExitStack() as stack:
            for _ in range(count):
                stream = await stack.enter_async_context(WatchStub(channel).watch())
                await watching(stream, key=b"k")
            connections = {
                watch.wake.__self__._stream._stream.connection for watch in cluster["a"].etcd._watches._keys[b"k"]
            }
            await KvStub(channel).put(PUT)
            assert (await stream.recv_message()).events[0].kv.value == b"v"
        [connection] = connections
        await until(lambda: connection.wire.state.exempt_streams == 0)
        assert connection.wire.state.stream_limit < 300


async def test_quiet_watch_gets_progress_beside_a_busy_one_that_gets_none():
    config = KeyspaceConfig(progress_interval=2.0)
    async with keyspace_cluster(keyspace_config=config) as cluster, virtual_time():
        channel, progress = cluster["a"].channel, []
        async with WatchStub(channel).watch() as stream, anyio.create_task_group() as tasks:
            await watching(stream, key=b"quiet", progress_notify=True, watch_id=1)
            await watching(stream, key=b"k", progress_notify=True, watch_id=2)

            async def listen():
                while response := await stream.recv_message():
                    if not response.events:
                        progress.append((response.watch_id, response.header.revision))

            tasks.start_soon(listen)
            for _ in range(8):
                await KvStub(channel).put(PUT)
                await anyio.sleep(0.9)
            tasks.cancel_scope.cancel()
        assert progress == [(1, 4), (1, 6), (1, 8)]


# --- failures ------------------------------------------------------------------------------------


@pytest.mark.parametrize("asked", ["a", "b"], ids=["leader", "follower"])
@pytest.mark.parametrize("error", [StorageError("no space left on device"), ZeroDivisionError()], ids=["disk", "bug"])
async def test_failure_of_the_leaders_storage_is_unavailable(asked, error, monkeypatch):
    def fail(*arguments):
        raise error

    stopped = Status.UNAVAILABLE, "etcdserver: server stopped"
    async with keyspace_cluster("abc") as cluster, virtual_time():
        leader = cluster["a"]
        async with WatchStub(leader.channel).watch() as stream:
            await watching(stream, key=b"other")
            monkeypatch.setattr(leader.consensus.storage, "persist", fail)
            assert await failure(KvStub(cluster[asked].channel).put(PUT)) == stopped
            assert await failure(stream.recv_message()) == stopped
        assert await failure(KvStub(leader.channel).range(LOCAL)) == stopped
        assert await failure(MaintenanceStub(leader.channel).status(StatusRequest())) == stopped
